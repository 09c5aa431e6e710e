// Adds the steps that no server reports, but that follow from the reported ones.
import type { Text } from "@checkback/ui";
import type { Orders } from "../../api/types";

/** The demo's broker checks back after six seconds without a verdict. */
const CHECKED_AFTER_MS = 5_500;

const FORGOTTEN: Text = [
  "No checkback is listed for this pause. There may have been one: a broker forgets its checkbacks when it restarts.",
  "这段停顿没有回查记录。回查可能发生过：消息代理重启后不再保留回查历史。",
];

const WITHDRAWN: Text = [
  "The coupon that this order earned was withdrawn. An order that has used it keeps its discount.",
  "本订单获得的优惠券已收回。已使用它的订单仍保留优惠。",
];

/** Returns a step for each verdict that came late, and has no checkback that explains why. */
export function forgottenCheckbacks({ timeline }: Orders["Explanation"]) {
  return timeline
    .filter(({ detail }) => detail === "committed")
    .flatMap(({ message, at }) => {
      const own = timeline.filter((step) => step.message === message);
      const half = own.findLast(({ stage }) => stage === "half");
      const isExplained = own.some(({ stage }) => stage === "check" || stage === "operator" || stage === "parked");
      if (!half || isExplained || at - half.at < CHECKED_AFTER_MS) return [];
      return [{ message, at: at - 1, stage: "check" as const, text: FORGOTTEN }];
    });
}

/** The order service withdraws a coupon without a message of its own, at the latest when the refund begins. */
export function withdrawnCoupon({ timeline, tags }: Orders["Explanation"]) {
  const refund = timeline.find(
    ({ message, detail }) => detail === "committed" && tags?.[message]?.startsWith("REFUND"),
  );
  const wasIssued = timeline.some(({ effect }) => /^coupon: \d/.test(effect ?? ""));
  if (!refund || !wasIssued) return [];
  return [{ message: refund.message, at: refund.at, stage: "inbox" as const, text: WITHDRAWN }];
}
