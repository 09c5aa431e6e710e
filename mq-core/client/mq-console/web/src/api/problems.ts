import type { Text } from "@checkback/ui";

/** What the pages say about each problem of the console's server. */
export const PROBLEMS: Record<string, Text> = {
  busy: ["The broker is busy. Try again in a moment.", "Broker 繁忙，请稍后再试。"],
  denied: ["The broker does not permit this.", "Broker 不允许此操作。"],
  exists: ["This name is taken. Open its page to change it.", "该名称已存在。如需修改，请打开它的页面。"],
  foreign_site: ["The console rejects requests of other sites.", "控制台拒绝来自其他站点的请求。"],
  invalid: ["The request is not valid.", "请求无效。"],
  login_failed: ["The login failed.", "登录失败。"],
  login_required: ["Log in first.", "请先登录。"],
  login_unavailable: ["A login is not possible here.", "此处无法登录。"],
  needs_checkback: ["This needs a Checkback broker.", "此功能需要 Checkback Broker。"],
  no_response: ["The console does not respond. Is mq still running?", "控制台没有响应。mq 还在运行吗？"],
  not_confirmed: ["The confirmation does not match.", "确认内容不匹配。"],
  not_found: ["Nothing was found.", "未找到。"],
  read_only: ["This console only reads.", "此控制台为只读。"],
  rejected: ["The request was rejected.", "请求被拒绝。"],
  too_many_attempts: ["Too many logins have failed. Try again later.", "登录失败次数过多，请稍后再试。"],
  unreachable: ["A name server or a broker does not respond.", "NameServer 或 Broker 没有响应。"],
};
