// Logging in and out. Both load the page again, so that nothing of one user stays in memory for the next.
import { Action, Page, ProblemAlert, useAction, useText } from "@checkback/ui";
import { Alert, Button } from "antd";
import { Link } from "wouter";
import { api, useSession } from "../api/client";
import { Field, useValues } from "../ui/fields";

export function Login() {
  const t = useText();
  const session = useSession();
  const [values, bind] = useValues({ user: "", secret: "" });
  const { run, isRunning, problem } = useAction(async () => {
    await api.POST("/api/login", { body: { user: values.user.trim(), secret: values.secret } });
    if (location.pathname === "/login") location.assign("/");
    else location.reload();
  });
  return (
    <Page
      title={t("Log in", "登录")}
      lead={t("The console acts with the rights of your user.", "控制台以你的用户权限执行操作。")}
    >
      {session?.mayLogIn === false ? (
        <Alert
          role="note"
          showIcon
          type="warning"
          title={t("This connection is not encrypted.", "此连接未加密。")}
          description={t(
            "Open the console with https://, or on its own machine as localhost.",
            "请通过 https:// 打开控制台，或在其所在机器上通过 localhost 打开。",
          )}
        />
      ) : (
        <form
          className="panel login"
          onSubmit={(event) => {
            event.preventDefault();
            void run();
          }}
        >
          <Field label={t("User", "用户")} autoComplete="username" required {...bind("user")} />
          <Field
            label={t("Secret", "密钥")}
            type="password"
            autoComplete="current-password"
            required
            {...bind("secret")}
          />
          <ProblemAlert problem={problem} />
          <Button type="primary" htmlType="submit" loading={isRunning}>
            {t("Log in", "登录")}
          </Button>
        </form>
      )}
    </Page>
  );
}

/** Names the user in the side bar, or leads to the login where it is optional. */
export function Account() {
  const t = useText();
  const session = useSession();
  const logOut = async () => {
    await api.POST("/api/logout");
    location.assign("/");
  };
  if (session?.user) {
    return (
      <div className="row apart account">
        <span className="name">{session.user.name}</span>
        <Action size="small" act={logOut}>
          {t("Log out", "退出登录")}
        </Action>
      </div>
    );
  }
  if (session?.login !== "optional") return null;
  return (
    <Link href="/login" className="account">
      {t("Log in", "登录")}
    </Link>
  );
}
