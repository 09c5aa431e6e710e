import { body, useText } from "@checkback/ui";
import { api } from "../../api/client";
import type { Done } from "../../ui/Outcome";

type Which = { keys: string[] } | { all: true; confirm: string };

/** Resends dead letters, and says how many went, which ones failed, and whether more wait. */
export function useResend() {
  const t = useText();
  return async (group: string, which: Which): Promise<Done> => {
    const { resent, failed, more, command } = await body(
      api.POST("/api/dead-letters/{group}/resend", { params: { path: { group } }, body: which }),
    );
    const sentences = [
      t(`Dead letters resent to ${group}: ${resent}.`, `已向 ${group} 重投 ${resent} 条死信。`),
      more ? t("More letters wait. Resend all again.", "还有死信待处理，请再次全部重投。") : "",
      ...failed.map(({ key, reason }) => `\`${key}\`: ${reason}.`),
    ];
    return { done: sentences.join(" "), command, isPartial: more || failed.length > 0 };
  };
}
