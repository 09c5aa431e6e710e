// One half message: every check, every response and who sent it.
import { Loaded, Page, Panel, StatList, useText } from "@checkback/ui";
import { Link } from "wouter";
import { api, useResponse } from "../../api/client";
import { address } from "../../ui/address";
import { age, English, Name, State, Time, text } from "../../ui/format";
import { Facts, TablePanel } from "../../ui/tables";
import { CheckNow, Resolve, Resume, ResumeAll } from "./changes";
import { inChinese } from "./events";
import { Checks, type Half, STATES } from "./halfMessages";
import { Audit } from "./Transactions";

export function Transaction(path: { broker: string; number: string }) {
  const t = useText();
  const live = useResponse(["transaction", path], () =>
    api.GET("/api/transactions/{broker}/{number}", { params: { path } }),
  );
  const half = live.data?.half;
  const isUndecided = half?.state === "open" || half?.state === "parked";
  // The dialog has to outlast this half message's own resumption, because it shows those that stay parked.
  const wasParked = half?.state === "parked" || half?.state === "resumed";
  const buttons = (
    <>
      {isUndecided && (half.state === "open" ? <CheckNow {...path} /> : <Resume path={path} half={half} />)}
      {wasParked && <ResumeAll broker={path.broker} group={half.group} />}
      {isUndecided && <Resolve path={path} half={half} verdict="commit" />}
      {isUndecided && <Resolve path={path} half={half} verdict="rollback" />}
    </>
  );
  return (
    <Page title={t(`Half message ${path.number}`, `半消息 ${path.number}`)} extra={buttons}>
      <Loaded of={live}>
        {({ half, members, history }) => (
          <>
            <Summary broker={path.broker} half={half} members={members} />
            <TablePanel
              title={t("Checks and responses", "回查与应答")}
              of={{ ...history, rows: history.rows.map((event, place) => ({ ...event, place })) }}
              id={({ place }) => String(place)}
              empty={t("The broker remembers no event of this half message.", "Broker 没有这条半消息的事件记录。")}
              columns={[
                [t("Time", "时间"), ({ at }) => <Time at={at} />],
                [t("Who", "参与方"), ({ by }) => <code>{text(by)}</code>],
                [t("Event", "事件"), ({ what, kind }) => t(what, inChinese(kind))],
              ]}
            />
            <Audit broker={path.broker} transaction={half.transactionId} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ broker, half, members }: { broker: string; half: Half; members: number[] }) {
  const t = useText();
  const linkTo = (number: number) => (
    <Link key={number} href={address(["transactions", broker, String(number)])}>
      {number}
    </Link>
  );
  const links = (
    <div className="row">
      {half.offsetId && <Link href={address(["messages", half.offsetId])}>{t("Show the message", "查看消息")}</Link>}
      <Link href={address(["explain"], { key: half.transactionId, topic: half.topic })}>{t("Explain it", "诊断")}</Link>
    </div>
  );
  const facts: Parameters<typeof Facts>[0]["of"] = [
    [t("Transaction id", "事务 ID"), <code key="id">{half.transactionId}</code>],
    [t("Keys", "Key"), text(half.keys)],
    [t("Topic", "主题"), <Name key="topic" of="topics" is={half.topic} />],
    [
      t("Producer", "生产者"),
      <span key="producer">
        <Link href={address(["producers"], { search: half.group })}>{half.group}</Link> <code>{half.client}</code>
      </span>,
    ],
  ];
  if (half.nextCheckAt) facts.push([t("Next check", "下次回查"), <Time key="next" at={half.nextCheckAt} />]);
  if (half.undelivered) facts.push([t("Checks that did not count", "未计入次数的回查"), half.undelivered]);
  if (half.reason) facts.push([t("Why it was parked", "挂起原因"), <English key="why">{half.reason}</English>]);
  if (half.resumedAs != null) facts.push([t("Resumed as", "恢复为"), linkTo(half.resumedAs)]);
  if (members.length > 1)
    facts.push([
      t("One verdict ends", "同一事务的半消息"),
      <span key="members" className="row">
        {members.map(linkTo)}
      </span>,
    ]);
  return (
    <Panel title={t("Summary", "概要")} extra={links}>
      <StatList
        of={[
          [t("State", "状态"), <State key="state" is={STATES[half.state]} />],
          [t("Age", "距发送"), age(half.bornAt)],
          [t("Checks used", "已用回查"), <Checks key="checks" of={half} />],
        ]}
      />
      <Facts of={facts} />
    </Panel>
  );
}
