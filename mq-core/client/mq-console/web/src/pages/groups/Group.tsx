// One consumer group: its lag in each queue, and its members.
import { Loaded, Page, StatList, useText } from "@checkback/ui";
import { Alert } from "antd";
import { Link } from "wouter";
import { type Api, api, useResponse, useSession } from "../../api/client";
import { address } from "../../ui/address";
import { AlertCount, age, count, Name, text } from "../../ui/format";
import { TimeSeries } from "../../ui/TimeSeries";
import { TablePanel } from "../../ui/tables";
import { DeleteGroup, PutGroup, Skip } from "./changes";
import { Held } from "./Held";
import { Members } from "./Members";
import { Rate } from "./Rate";
import { Reset } from "./Reset";

const retriesLast = (one: string, other: string) =>
  Number(one.startsWith("%RETRY%")) - Number(other.startsWith("%RETRY%"));

export function Group({ group }: { group: string }) {
  const t = useText();
  const session = useSession();
  const live = useResponse(["group", group], () => api.GET("/api/groups/{group}", { params: { path: { group } } }));
  const topics = new Set(live.data?.queues.rows.map(({ topic }) => topic));
  const buttons = live.data && (
    <>
      <Reset group={group} topics={[...topics].sort(retriesLast)} />
      <PutGroup existing={live.data} />
      <DeleteGroup group={group} hasDeadLetters={live.data.deadLetters > 0} />
    </>
  );
  return (
    <Page title={t(`Group ${group}`, `消费组 ${group}`)} extra={buttons}>
      <Loaded of={live}>
        {(details) => (
          <>
            <Summary of={details} />
            <Held of={details.held} />
            {session?.checkback && <Rate group={group} />}
            <TimeSeries of={{ group }} />
            <Queues of={details} />
            <Members of={details.members} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ of }: { of: Api["GroupDetails"] }) {
  const t = useText();
  const dead =
    of.deadLetters > 0 ? (
      <Link href={address(["dead-letters", of.name])} className="bad">
        {count(of.deadLetters)}
      </Link>
    ) : (
      0
    );
  return (
    <div className="panel">
      <StatList
        of={[
          [t("Lag", "堆积"), <AlertCount key="lag" value={of.lag} tone="warn" />],
          [t("Out per second", "每秒消费"), count(of.outPerSecond)],
          [t("Members", "成员"), of.members.rows.length],
          [t("Dead letters", "死信"), dead],
          [t("Retry limit", "最大重试次数"), count(of.retries)],
        ]}
      />
      {of.lag > 0 && of.members.rows.length === 0 && (
        <Alert
          showIcon
          type="warning"
          title={t(
            "No consumer is online. Start one, and it gets the waiting messages. If nobody needs them, reset the group to the end, or delete it.",
            "没有在线的消费者。启动消费者后即可收到堆积的消息。如果不再需要这些消息，可将位点重置到末尾或删除该消费组。",
          )}
        />
      )}
    </div>
  );
}

function Queues({ of }: { of: Api["GroupDetails"] }) {
  const t = useText();
  const rows = of.queues.rows.toSorted(
    (one, other) => Math.sign(other.lag) - Math.sign(one.lag) || retriesLast(one.topic, other.topic),
  );
  const oldest = ({ topic, broker, queue, committed, next, waitingSince, lite }: Api["GroupQueueProgress"]) =>
    !lite && committed < next ? (
      <Link href={address(["messages"], { topic, broker, queue, offset: committed })} className="unbroken">
        {waitingSince ? age(waitingSince) : t("Show", "查看")}
      </Link>
    ) : (
      text(null)
    );
  return (
    <TablePanel
      title={t("Queues", "队列")}
      of={{ ...of.queues, rows }}
      id={({ topic, broker, queue }) => `${topic}/${broker}/${queue}`}
      empty={t("This group has not read any queue yet.", "该消费组尚未消费任何队列。")}
      columns={[
        [
          t("Queue", "队列"),
          ({ topic, broker, queue, lite }) => (
            <>
              <Name of="topics" is={topic} />
              <small>
                {broker} · {lite ? t("lite topics", "轻量主题") : `${t("queue", "队列")} ${queue}`}
              </small>
            </>
          ),
        ],
        [t("Member", "成员"), ({ member }) => <code>{text(member)}</code>],
        [t("Committed", "已提交位点"), ({ committed }) => count(committed), "right"],
        [t("Lag", "堆积"), ({ lag }) => <AlertCount value={lag} tone="warn" />, "right"],
        [t("In flight", "处理中"), ({ inFlight }) => count(inFlight), "right"],
        [t("Longest wait", "最长等待"), oldest, "right"],
        [t("Action", "操作"), (it) => !it.lite && it.committed < it.next && <Skip group={of.name} of={it} />, "right"],
      ]}
    />
  );
}
