// What became of each message of an order. The technical details are those of `mq explain`, which speaks English.
import { LivePanel, MessageTimelines, useLanguage, useText, Verdict } from "@checkback/ui";
import { Checkbox } from "antd";
import { useState } from "react";
import { Redirect } from "wouter";
import { operator, visitor } from "../../api/clients";
import { usePolled } from "../../api/live";
import type { Orders } from "../../api/types";
import { shortId } from "../../ui/format";
import { forgottenCheckbacks, withdrawnCoupon } from "./inferred";
import { faultSteps, outageSteps, paymentMessage } from "./outages";
import { RemedyButton } from "./RemedyButton";
import { missingSteps } from "./subscriptions";
import { chineseReason, inWords, TITLES } from "./words";

type Row = Omit<Orders["TimelineStep"], "stage"> & { stage: Orders["Stage"] | "commit" };

export function Timeline({ order }: { order: string }) {
  const t = useText();
  const live = usePolled(["timeline", order], () =>
    operator.GET("/orders/{id}/timeline", { params: { path: { id: order } } }),
  );
  const parts = usePolled(["parts"], () => visitor.GET("/demo/parts")).data ?? [];
  const notes =
    usePolled(["order faults", order], () =>
      visitor.GET("/demo/orders/{id}/faults", { params: { path: { id: order } } }),
    ).data ?? [];
  const [showsDetails, setShowsDetails] = useState(false);
  const missingCount = live.data && missingSteps(live.data).length;
  // The service has expanded a short order number.
  if (live.data && live.data.key !== order) return <Redirect to={`/explain/${live.data.key}`} replace />;
  return (
    <LivePanel
      title={t("Timeline", "时间线")}
      of={live}
      extra={
        <div className="row">
          <Checkbox checked={showsDetails} onChange={(event) => setShowsDetails(event.target.checked)}>
            {t("Show technical details", "显示技术细节")}
          </Checkbox>
          <Verdict missing={missingCount} />
        </div>
      }
    >
      {(explanation) => {
        const topics = { ...explanation.topics };
        for (const [message, topic] of Object.entries(topics)) {
          topics[message] = t(...(TITLES[explanation.tags?.[message] ?? topic] ?? [topic, topic]));
        }
        const waiting = explanation.waiting
          .filter(({ stage }) => stage === "visible" || stage === "delayed")
          .map((step) => ({ ...step, what: t("The message comes later.", "消息稍后送达。") }));
        const missing = missingSteps(explanation).map((step) => {
          if (showsDetails) return step;
          return { ...step, why: <Reason step={step} />, fix: step.fix && t(step.fix, "处理方法见技术细节。") };
        });
        const faults = faultSteps(explanation, notes);
        const added = [
          ...faults,
          ...outageSteps(explanation, parts),
          ...forgottenCheckbacks(explanation),
          ...withdrawnCoupon(explanation),
        ];
        const timeline = [
          ...explanation.timeline.flatMap((step): Row[] => {
            if (showsDetails) return [{ ...step, what: step.what.replaceAll(order, shortId(order)) }];
            return inWords(step, explanation.timeline).map(({ stage, text }) => ({ ...step, stage, what: t(...text) }));
          }),
          ...added.map(({ text, ...step }) => ({ ...step, what: t(...text) })),
        ].sort((one, other) => one.at - other.at);
        return (
          <MessageTimelines
            // A fault may become known later than its message, which opens then.
            key={faults.at(0)?.message}
            of={{ ...explanation, timeline, missing, ...(!showsDetails && { topics, waiting }) }}
            lang={showsDetails ? "en" : t("en", "zh")}
            isOpen={(message) => message === paymentMessage(explanation) || message === faults.at(0)?.message}
            renderRemedy={(remedy) => <RemedyButton key={remedy.action} remedy={remedy} />}
          />
        );
      }}
    </LivePanel>
  );
}

/** Says why a step is missing. The English sentence includes the handler's error, and the Chinese one quotes it. */
function Reason({ step }: { step: Orders["MissingStep"] }) {
  const [language] = useLanguage();
  if (language !== "zh") return step.why;
  if (!step.error) return chineseReason(step);
  return (
    <>
      {chineseReason(step)}错误：<code lang="en">{step.error}</code>
    </>
  );
}
