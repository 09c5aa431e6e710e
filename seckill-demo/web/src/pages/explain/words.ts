// Says the steps of `mq explain` in a buyer's words.
import type { Text } from "@checkback/ui";
import type { Orders } from "../../api/types";

/** The name of a message, by its tag or else by its topic. */
export const TITLES: Record<string, Text> = {
  ORDER_EVENTS: ["Order changed", "订单变更"],
  PAID: ["Order paid", "订单已支付"],
  CLOSED: ["Order closed", "订单已关闭"],
  SHIPPED: ["Order shipped", "订单已发货"],
  REFUNDING: ["Refund begun", "开始退款"],
  REFUNDED: ["Order refunded", "订单已退款"],
  ORDER_CLOSE_DUE: ["Time to pay", "支付时限"],
  PACKET_DUE: ["Packet expiry", "红包有效期"],
  REFUND_DUE: ["Money back", "退回款项"],
  PARCEL_DUE: ["Carrier called", "通知承运商"],
  PARCEL_SENT: ["Parcel collected", "包裹已揽收"],
  SALE_PURCHASE: ["Purchase", "抢购"],
  RESERVATION_ENDED: ["Reservation ended", "预留结束"],
};

/** The services describe their effects as `name: value`, with these words. */
const CHINESE: Record<string, string> = {
  points: "积分",
  coupon: "优惠券",
  none: "无",
  "red packet": "红包",
  opened: "已领取",
  left: "剩余",
  returned: "已退回",
  parcel: "包裹",
  packed: "已打包",
  cancelled: "已取消",
};

const STEPS: Partial<Record<Orders["Stage"], Text>> = {
  half: ["The shop announced the message.", "商城预发了消息。"],
  operator: ["An operator stepped in.", "运维人员已介入。"],
  parked: ["The message waits for an operator.", "消息等待人工处理。"],
  delayed: ["A timer was set.", "已设置定时器。"],
  visible: ["The services can read the message.", "各服务可以读取消息了。"],
  retry: ["A service tries again.", "有服务正在重试。"],
  inbox: ["A service saved its part.", "有服务已完成处理。"],
  deadLetter: ["A service gave up.", "有服务已放弃处理。"],
};

const DETAILS: Partial<Record<Orders["StepDetail"], Text>> = {
  checkSent: ["The broker asked the shop what happened.", "消息代理向商城回查结果。"],
  committed: ["The broker learned that the shop had saved the change.", "消息代理得知商城此前已保存变更。"],
  rolledBack: ["It was withdrawn.", "消息已撤回。"],
};

type Step = Orders["TimelineStep"];
type Row = { stage: Step["stage"] | "commit"; text: Text };

const COMMIT: Row = { stage: "commit", text: ["The shop's database saved the change.", "商城的数据库保存了变更。"] };

/** Returns the rows of a step, and none if only an operator needs it. */
export function inWords({ stage, source, detail, effect, message }: Step, timeline: Step[]): Row[] {
  if (source === "trace") return [];
  if (effect) return [{ stage, text: [effect, effect.replace(/[a-z][a-z ]+/g, (word) => CHINESE[word] ?? word)] }];
  const text = (detail && DETAILS[detail]) ?? STEPS[stage];
  if (!text) return [];
  const row = { stage, text };
  // No server records the time of the database's commit, but its place is known: right before or after the half message.
  if (detail === "sentAfterCommit") return [COMMIT, row];
  const own = timeline.filter((step) => step.message === message);
  const isSaved = own.some((step) => step.detail === "committed") && own.every((step) => step.stage !== "operator");
  return detail === "sentBeforeCommit" && isSaved ? [row, COMMIT] : [row];
}

const CHINESE_REASONS: Partial<Record<Orders["Stage"], string>> = {
  half: "没有找到这个订单的消息。",
  verdict: "还不知道变更是否已保存。",
  visible: "各服务还读不到这条消息。",
  delivery: "有服务尚未处理完这条消息。",
  inbox: "没有查到某个服务的处理结果。",
  search: "部分消息暂时无法查找，结果不完整。",
};

export function chineseReason({ stage, remedy }: Orders["MissingStep"]) {
  if (remedy?.action === "startConsumer") return `${remedy.group} 没有在线的消费者。`;
  if (remedy?.action === "resend") return `${remedy.group} 每次处理都失败了。`;
  return CHINESE_REASONS[stage] ?? "缺少这一步，原因见技术细节。";
}
