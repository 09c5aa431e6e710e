import type { Text } from "@checkback/ui";
import type { Api } from "../../api/client";
import type { Label } from "../../ui/format";

export type Kind = Api["TopicKind"];

export const KINDS: Record<Kind, Label> = {
  normal: ["accent", ["Normal", "普通"]],
  fifo: ["accent", ["FIFO", "顺序"]],
  delay: ["accent", ["Delay", "延时"]],
  transaction: ["accent", ["Transaction", "事务"]],
  priority: ["accent", ["Priority", "优先级"]],
  lite: ["accent", ["Lite", "轻量"]],
  mixed: ["accent", ["Mixed", "混合"]],
  unspecified: ["muted", ["Unspecified", "未指定"]],
  retry: ["warn", ["Retry", "重试"]],
  deadLetter: ["bad", ["Dead letter", "死信"]],
  system: ["muted", ["System", "系统"]],
};

/** The kinds that an operator can give a topic. */
export const USER_KINDS = [
  "normal",
  "fifo",
  "delay",
  "transaction",
  "priority",
  "lite",
  "mixed",
  "unspecified",
] as const;

const PERMISSIONS: Record<string, Text> = {
  rw: ["Read and write", "读写"],
  r: ["Read only", "只读"],
  w: ["Write only", "只写"],
};

export const permission = (letters: string): Text => PERMISSIONS[letters] ?? ["None", "无"];
