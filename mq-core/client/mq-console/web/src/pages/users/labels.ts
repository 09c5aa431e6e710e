import type { Api } from "../../api/client";
import type { Label } from "../../ui/format";

export const ACTIONS = ["Pub", "Sub", "Get", "List", "Create", "Update", "Delete", "All"];

export const userType = ({ isSuper }: Api["User"]): Label =>
  isSuper ? ["accent", ["Super", "超级用户"]] : ["muted", ["Normal", "普通用户"]];

export const userStatus = ({ isEnabled }: Api["User"]): Label =>
  isEnabled ? ["good", ["Enabled", "已启用"]] : ["bad", ["Disabled", "已禁用"]];

export const decision = (allows: boolean): Label => (allows ? ["good", ["Allow", "允许"]] : ["bad", ["Deny", "拒绝"]]);
