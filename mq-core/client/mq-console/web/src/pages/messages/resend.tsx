import { body } from "@checkback/ui";
import { api } from "../../api/client";
import { English } from "../../ui/format";
import type { ActionResult } from "../../ui/Outcome";

type DeadLetterSelection = { keys: string[] } | { all: true; confirm: string };

/** Resends dead letters, and says how many went, which ones failed, and whether more wait. */
export async function resend(group: string, which: DeadLetterSelection): Promise<ActionResult> {
  const { resent, failed, more, command } = await body(
    api.POST("/api/dead-letters/{group}/resend", { params: { path: { group } }, body: which }),
  );
  const reasons = failed.map(({ key, reason }) => `\`${key}\`: ${reason}.`).join(" ");
  return {
    done: `Dead letters resent to ${group}: ${resent}.${more ? " More dead letters wait. Resend all again." : ""}`,
    chinese: `已向 ${group} 重投 ${resent} 条死信。${more ? "还有死信待处理，请再次全部重投。" : ""}`,
    command,
    isPartial: more || failed.length > 0,
    advice: reasons && <English>{reasons}</English>,
  };
}
