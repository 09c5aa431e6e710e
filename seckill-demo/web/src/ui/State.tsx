import { Pill, type Text, type Tone, useText } from "@checkback/ui";
import type { Orders, Packets, Sale } from "../api/types";

type KnownState = Orders["OrderState"] | Orders["PaymentState"] | Sale["SaleState"] | Packets["PacketState"];

export const STATES: Record<KnownState, [Tone, Text]> = {
  created: ["warn", ["Unpaid", "待支付"]],
  started: ["warn", ["Started", "已发起"]],
  declined: ["bad", ["Declined", "已拒绝"]],
  rejected: ["bad", ["Rejected", "未受理"]],
  cancelled: ["muted", ["Cancelled", "已取消"]],
  unmatched: ["bad", ["Unmatched", "待人工核对"]],
  paid: ["good", ["Paid", "已支付"]],
  shipped: ["good", ["Shipped", "已发货"]],
  completed: ["good", ["Completed", "已完成"]],
  closed: ["muted", ["Closed", "已关闭"]],
  refunding: ["warn", ["Refunding", "退款中"]],
  refund_due: ["warn", ["Refund due", "待退款"]],
  refund_failed: ["bad", ["Refund failed", "退款失败"]],
  repaid: ["accent", ["Repaid", "已线下退款"]],
  refunded: ["accent", ["Refunded", "已退款"]],
  planned: ["accent", ["Planned", "未开始"]],
  warm: ["accent", ["Warmed up", "已预热"]],
  open: ["good", ["Open", "进行中"]],
  stopped: ["muted", ["Stopped", "已停止"]],
  ended: ["muted", ["Ended", "已结束"]],
  rebuilding: ["warn", ["Rebuilding", "重建中"]],
  expired: ["muted", ["Expired", "已过期"]],
};

/** The state of an order, a payment, a sale or a red packet. */
export function State({ is }: { is: KnownState }) {
  const t = useText();
  const [tone, name] = STATES[is];
  return <Pill tone={tone}>{t(...name)}</Pill>;
}
