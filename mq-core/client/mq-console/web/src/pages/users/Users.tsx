import { Page, useText } from "@checkback/ui";
import { api, usePage } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Filter } from "../../ui/fields";
import { count, Name, State } from "../../ui/format";
import { PagePanel } from "../../ui/tables";
import { AddUser } from "./changes";
import { userStatus, userType } from "./labels";

export function Users() {
  const t = useText();
  const { search } = useQuery().query;
  const page = usePage(["users", search], (from) => api.GET("/api/users", { params: { query: { search, from } } }));
  return (
    <Page title={t("Users", "用户")} extra={<AddUser />}>
      <PagePanel
        title={t("Users by name", "用户列表")}
        extra={<Filter label={t("Find a user", "查找用户")} />}
        of={page}
        id={({ name }) => name}
        empty={t("There is no such user.", "没有符合条件的用户。")}
        columns={[
          [t("User", "用户"), ({ name }) => <Name of="users" is={name} />],
          [t("Type", "类型"), (user) => <State is={userType(user)} />],
          [t("Status", "状态"), (user) => <State is={userStatus(user)} />],
          [t("Access list entries", "访问规则数"), ({ entries }) => count(entries.length), "right"],
        ]}
      />
    </Page>
  );
}
