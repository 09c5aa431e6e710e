import { useText } from "@checkback/ui";
import type { Api } from "../../api/client";
import { count, type Label, Meter } from "../../ui/format";

export type Half = Api["HalfMessage"];

export const STATES: Record<Half["state"], Label> = {
  open: ["warn", ["Pending", "未决"]],
  committed: ["good", ["Committed", "已提交"]],
  rolledBack: ["muted", ["Rolled back", "已回滚"]],
  parked: ["bad", ["Parked", "已挂起"]],
  resumed: ["accent", ["Resumed", "已恢复回查"]],
};

/** How many of its checks a half message has used. */
export function Checks({ of: { checks, maxChecks, state } }: { of: Half }) {
  const t = useText();
  if (checks == null || !maxChecks) return count(checks);
  return (
    <Meter share={checks / maxChecks} tone={state === "parked" ? "bad" : "warn"}>
      {t(`${checks} of ${maxChecks}`, `${checks} / ${maxChecks}`)}
    </Meter>
  );
}
