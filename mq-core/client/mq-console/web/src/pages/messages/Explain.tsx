// What became of the messages with a key, as `mq explain` reports it, and buttons for the steps that are missing.
import { LivePanel, MessageTimelines, Page, useText, Verdict } from "@checkback/ui";
import { Link } from "wouter";
import { type Api, api, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { BesideApache } from "../../ui/Apache";
import { address, useQuery } from "../../ui/address";
import { QuickChange } from "../../ui/Change";
import { Field, Search, TopicField, useValues } from "../../ui/fields";
import { English } from "../../ui/format";
import { CheckNow } from "../transactions/changes";
import { changeDeadLetters } from "./deadLetterChanges";

export function Explain() {
  const t = useText();
  const { key = "", topic } = useQuery().query;
  const query = { key, topic };
  const live = useResponse(
    key ? ["explain", query] : null,
    () => api.GET("/api/explain", { params: { query } }),
    5_000,
  );
  const missing = live.data?.explanation.missing.length;
  const isPartial = Boolean(live.data?.explanation.unsearched.length);
  return (
    <Page
      title={t("Explain a key", "消息诊断")}
      lead={t(
        "The brokers, relays and consumers report what became of each message with a key, and why a step is missing.",
        "Broker、投递进程和消费者会说明带有该 Key 的每条消息去了哪里，以及某一步为何缺失。",
      )}
    >
      <BesideApache>
        {t(
          "Apache's broker does not report checks and verdicts, so the timeline lacks them.",
          "Apache Broker 不报告回查和事务结果，因此时间线中没有这些步骤。",
        )}
      </BesideApache>
      <Form key={JSON.stringify(query)} wanted={key} topic={topic ?? ""} />
      {key && (
        <LivePanel
          title={t("Timeline", "时间线")}
          of={live}
          extra={<Verdict missing={missing} isPartial={isPartial} />}
        >
          {({ explanation }) => (
            <>
              <MessageTimelines
                of={explanation}
                isOpen={() => true}
                renderRemedy={(remedy) => <RemedyButton remedy={remedy} />}
              />
              {explanation.timeline.some(({ stage }) => stage === "outbox") && <RejectedRowsLink wanted={key} />}
              <Places title={t("Searched: ", "已查找：")} places={explanation.searched} />
              <Places title={t("Not searched: ", "未查找：")} places={explanation.unsearched} />
            </>
          )}
        </LivePanel>
      )}
    </Page>
  );
}

/** An outbox step may also be a row that only waits, so this asks for the rows that the linked page would list. */
function RejectedRowsLink({ wanted: key }: { wanted: string }) {
  const t = useText();
  const { data } = useResponse(
    ["rejected rows", key],
    () => api.GET("/api/outboxes/rejected", { params: { query: { key } } }),
    5_000,
  );
  if (!data?.rows.length) return null;
  const href = address(["outboxes"], { key });
  return <Link href={href}>{t("Retry or discard rejected rows", "重试或丢弃被拒绝的行")}</Link>;
}

function Places({ title, places }: { title: string; places: string[] }) {
  return places.map((place) => (
    <p key={place} className="muted">
      {title}
      <English>{place}</English>
    </p>
  ));
}

function Form(initial: { wanted: string; topic: string }) {
  const t = useText();
  const [{ wanted, topic }, bind] = useValues(initial);
  return (
    <Search values={{ key: wanted, topic }} label={t("Explain", "诊断")}>
      <Field label={t("Key, such as an order's number", "Key，例如订单号")} required {...bind("wanted")} />
      <TopicField label={t("Topic (optional)", "主题（可选）")} {...bind("topic")} />
    </Search>
  );
}

function RemedyButton({ remedy }: { remedy: Api["Remedy"] }) {
  const t = useText();
  switch (remedy.action) {
    case "startConsumer":
      return <Link href={address(["groups", remedy.group])}>{t("Open the group", "查看消费组")}</Link>;
    case "resend":
      return (
        <QuickChange
          needs={NEEDS.resend(remedy.group)}
          type="primary"
          label={t("Send it again", "重新投递")}
          act={() => changeDeadLetters("resend", remedy.group, { ids: [remedy.id] })}
        />
      );
    case "check":
      return <CheckNow broker={remedy.broker} number={String(remedy.half)} />;
  }
}
