// The frame of the console, and which address shows which page.
import { Brand, Frame, Main, Navigation, PreferenceButtons, useText } from "@checkback/ui";
import { Alert } from "antd";
import { Redirect, Route, Switch } from "wouter";
import { useSession } from "./api/client";
import { PROBLEMS } from "./api/problems";
import { Broker } from "./pages/brokers/Broker";
import { Brokers } from "./pages/brokers/Brokers";
import { Group } from "./pages/groups/Group";
import { Groups } from "./pages/groups/Groups";
import { Account, Login } from "./pages/Login";
import { DeadLetterGroups, DeadLetters } from "./pages/messages/DeadLetters";
import { Explain } from "./pages/messages/Explain";
import { Message } from "./pages/messages/Message";
import { Messages } from "./pages/messages/Messages";
import { Traces } from "./pages/messages/Traces";
import { Outboxes } from "./pages/Outboxes";
import { Overview } from "./pages/overview/Overview";
import { Producers } from "./pages/Producers";
import { Timers } from "./pages/Timers";
import { Topic } from "./pages/topics/Topic";
import { Topics } from "./pages/topics/Topics";
import { Transaction } from "./pages/transactions/Transaction";
import { Transactions } from "./pages/transactions/Transactions";
import { User } from "./pages/users/User";
import { Users } from "./pages/users/Users";
import { SECTIONS, USERS } from "./sections";
import { Outcome } from "./ui/Outcome";

export function App() {
  const t = useText();
  const session = useSession();
  const needsLogin = session?.login === "required" && !session.user;
  const sections = session?.user?.isSuper ? [...SECTIONS, USERS] : SECTIONS;
  return (
    <Frame problems={PROBLEMS}>
      <header className="side">
        <Brand />
        {!needsLogin && <Navigation label={t("Main", "主导航")} links={sections} />}
        <Cluster />
        <Account />
        <PreferenceButtons />
      </header>
      <Main>
        {!needsLogin && <ReadOnly />}
        <Incomplete />
        <Outcome />
        {needsLogin ? <Login /> : <Pages />}
      </Main>
    </Frame>
  );
}

function Pages() {
  return (
    <Switch>
      <Route path="/" component={Overview} />
      <Route path="/brokers" component={Brokers} />
      <Route path="/brokers/:name">{({ name }) => <Broker key={name} name={name} />}</Route>
      <Route path="/topics" component={Topics} />
      <Route path="/topics/:topic">{({ topic }) => <Topic key={topic} topic={topic} />}</Route>
      <Route path="/groups" component={Groups} />
      <Route path="/groups/:group">{({ group }) => <Group key={group} group={group} />}</Route>
      <Route path="/producers" component={Producers} />
      <Route path="/messages" component={Messages} />
      <Route path="/messages/:id">{({ id }) => <Message key={id} offsetId={id} />}</Route>
      <Route path="/dead-letters" component={DeadLetterGroups} />
      <Route path="/dead-letters/:group">{({ group }) => <DeadLetters key={group} group={group} />}</Route>
      <Route path="/traces" component={Traces} />
      <Route path="/explain" component={Explain} />
      <Route path="/transactions" component={Transactions} />
      <Route path="/transactions/:broker/:number">
        {({ broker, number }) => <Transaction key={`${broker}/${number}`} broker={broker} number={number} />}
      </Route>
      <Route path="/outboxes" component={Outboxes} />
      <Route path="/timers" component={Timers} />
      <Route path="/users" component={Users} />
      <Route path="/users/:user">{({ user }) => <User key={user} user={user} />}</Route>
      <Route path="/login" component={Login} />
      <Redirect to="/" replace />
    </Switch>
  );
}

/** Says which cluster this is, so that an operator with two tabs changes the right one. */
function Cluster() {
  const t = useText();
  const session = useSession();
  return (
    <p className="cluster muted">
      {session?.nameServers && (
        <>
          {session.checkback === false ? "Apache RocketMQ" : t("Name servers", "NameServer")}
          <code>{session.nameServers.replaceAll(";", "; ")}</code>
          {t("Console", "控制台")} {session.version}
        </>
      )}
    </p>
  );
}

/** Warns that lists and statistics leave out the brokers that have no master. */
function Incomplete() {
  const t = useText();
  const names = useSession()?.brokersWithoutMaster.join(", ");
  if (!names) return null;
  return (
    <Alert
      className="notice"
      showIcon
      type="warning"
      title={t(
        `Lists and statistics are incomplete: no master reports those of ${names}.`,
        `列表和数字不完整：${names} 没有主节点，其数据未计入。`,
      )}
    />
  );
}

function ReadOnly() {
  const t = useText();
  if (useSession()?.mayChange !== false) return null;
  return (
    <Alert
      className="notice"
      role="note"
      showIcon
      type="info"
      title={t("This console only reads.", "此控制台为只读。")}
      description={t(
        "Without a login, the console accepts changes only from its own machine, also through an SSH tunnel. With --read-only it accepts none.",
        "未登录时，控制台只接受来自本机（含 SSH 隧道）的修改；以 --read-only 启动时不接受任何修改。",
      )}
    />
  );
}
