// Says the events of a half message in Chinese. The console's server has their English words.
import type { Api } from "../../api/client";
import { STATES } from "./halfMessages";

const VERDICTS: Record<Api["Verdict"], string> = { commit: "提交", rollback: "回滚", unknown: "未知" };

const position = (at: Api["RecordPosition"]) => ("half" in at ? `半消息 ${at.half}` : `已挂起的半消息 p${at.parked}`);

function rejection(reason: Api["VerdictRejection"]): string {
  // A history has only rejections with fields.
  if (typeof reason === "string") return reason;
  if ("contrary" in reason) return `该事务${STATES[reason.contrary][1][1]}，以第一次的结果为准`;
  if ("incomplete" in reason)
    return `Broker 只收到 ${reason.incomplete.total} 条消息中的 ${reason.incomplete.present} 条`;
  if ("homeQueueGone" in reason) return `主题已缩容，顺序键所在的队列 ${reason.homeQueueGone} 不存在`;
  return `前序消息（${position(reason.predecessorNotReady)}）正在挂起或恢复`;
}

export function inChinese(kind: Api["TxnEventKind"]): string {
  switch (kind.type) {
    case "halfSent":
      return "发送了半消息";
    case "checkSent":
      return `收到第 ${kind.attempt} 次回查`;
    case "uncountedCheckSent":
      return "收到一次不计数的回查，因为该客户端可能没有回查处理器";
    case "noProducer":
      return "未发送回查：没有在线的生产者";
    case "verdictReceived":
      return `发送了事务结果：${VERDICTS[kind.verdict]}`;
    case "verdictRepeated":
      return `再次发送了事务结果：${VERDICTS[kind.verdict]}`;
    case "verdictRejected":
      return `事务结果“${VERDICTS[kind.verdict]}”被拒绝：${rejection(kind.reason)}`;
    case "publishedBySuccessor":
      return `随后继消息（${position(kind.successor)}）的提交而发布`;
    case "parked":
      if (kind.reason === "foreignRollback") return "已挂起：只有发送方以外的客户端要求回滚";
      return kind.reason === "noVerdict" ? "已挂起：回查均未得到结果" : "已挂起：没有能处理回查的生产者在线";
    case "resumed":
      return "恢复了回查";
    case "checkRequested":
      return "请求了一次回查";
    case "unknown":
      return "只有更新的版本才能显示此事件";
  }
}
