// The names of the replay's processes, designs, harms and crash points.
import type { Text } from "@checkback/ui";
import type { Demo } from "../../api/types";

export const TARGETS: Record<Demo["CrashTarget"], Text> = {
  producer: ["Producer", "生产者"],
  broker: ["Broker", "消息代理"],
  master: ["Master", "主节点"],
  consumer: ["Consumer", "消费者"],
};
export const VARIANTS: [Demo["ShopVariant"], Text][] = [
  ["commit_then_send", ["Commit, then send", "先提交，再发送"]],
  ["send_in_transaction", ["Send, then commit", "先发送，再提交"]],
  ["polled_outbox", ["Outbox, unique key", "本地消息表 + 唯一键"]],
  ["transactional", ["Checkback", "Checkback"]],
];
export const HARMS: [keyof Demo["RedPacketAudit"], Text][] = [
  ["lost_minor", ["lost", "漏发"]],
  ["doubled_minor", ["doubled", "重发"]],
  ["invented_minor", ["invented", "错发"]],
];
export const CRASHES: Record<Demo["CrashKind"], Text> = {
  kill: ["kill -9", "kill -9"],
  power_cut: ["power cut", "断电"],
  lost_disk: ["lost disk", "磁盘损坏"],
};
export const CHINESE_POINTS: Record<string, string> = {
  "before the half message": "发送半消息之前",
  "after the half message": "发送半消息之后",
  "before commit": "提交之前",
  "before commit, never paid": "提交之前，订单最终未支付",
  "between commit and send": "提交之后、发送之前",
  "after the send": "发送之后",
  "after append": "追加日志之后",
  "before flush": "刷盘之前",
  "after flush": "刷盘之后",
  "under ASYNC_FLUSH": "异步刷盘期间",
  "torn commit": "提交只写了一半",
  "between half message and commit": "半消息之后、提交之前",
  "no replicas": "没有副本",
  "three replicas": "三个副本",
  "before the work": "处理业务之前",
  "after the inbox row": "写入收件箱记录之后",
  "before the acknowledgement": "确认之前",
};
