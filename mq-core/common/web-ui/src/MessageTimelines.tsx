// What became of each message with a key. The sentences are those of `mq explain`, which speaks English.
import { type ReactNode, useState } from "react";
import { CodeSpans } from "./CodeSpans";
import { duration, elapsed } from "./duration";
import { Pill } from "./Pill";
import { type Text, useText } from "./preferences";
import type { Tone } from "./theme";
import "./timeline.css";

const STAGES = {
  cause: ["muted", ["Request", "请求"]],
  outbox: ["accent", ["Outbox", "发件箱"]],
  half: ["accent", ["Half message", "半消息"]],
  commit: ["good", ["Commit", "提交"]],
  check: ["warn", ["Checkback", "回查"]],
  operator: ["warn", ["Operator", "人工操作"]],
  parked: ["bad", ["Parked", "已挂起"]],
  verdict: ["accent", ["Verdict", "事务结果"]],
  delayed: ["muted", ["Delayed", "延时"]],
  visible: ["accent", ["Published", "已发布"]],
  delivery: ["muted", ["Delivery", "投递"]],
  retry: ["warn", ["Retry", "重试"]],
  inbox: ["good", ["Effect", "已生效"]],
  deadLetter: ["bad", ["Dead letter", "死信"]],
  search: ["warn", ["Search", "查找"]],
  fault: ["bad", ["Fault", "故障"]],
  crash: ["bad", ["Crash", "崩溃"]],
  restart: ["bad", ["Restart", "重启"]],
} satisfies Record<string, [Tone, Text]>;

const REASONS = {
  startConsumer: ["A service is down. Its message waits at the broker.", "有服务宕机，消息仍在消息代理中等待。"],
  resend: ["The message became a dead letter.", "消费者已放弃这条消息，它成了死信。"],
  check: ["The broker does not know how the transaction ended.", "消息代理尚未得知事务结果。"],
} satisfies Record<string, Text>;

type Stage = keyof typeof STAGES;
type Remedy = { action: keyof typeof REASONS };
type Entry = { stage: Stage; message: string };

interface Props<R> {
  of: {
    topics: Record<string, string>;
    timeline: (Entry & { at: number; what: string; client?: string | null })[];
    waiting: (Entry & { what: string })[];
    missing: (Entry & { why: ReactNode; fix: string; remedy?: R | null })[];
  };
  /** The language of the steps, if the page has translated them. */
  lang?: string;
  /** Whether the timeline of this message is open at first. */
  isOpen: (message: string) => boolean;
  /** The button that carries out a remedy. Without one, the timeline says what to do. */
  renderRemedy: (remedy: R) => ReactNode;
}

export function MessageTimelines<R extends Remedy>(props: Props<R>) {
  const { timeline, missing } = props.of;
  const messages = new Set([...timeline, ...missing].map((step) => step.message));
  return (
    <div>
      {[...messages].map((message) => (
        <MessageTimeline key={message} message={message} {...props} />
      ))}
    </div>
  );
}

/** Says how many steps are missing, once that is known. It is green only if the search was not partial. */
export function Verdict({ missing, isPartial }: { missing?: number; isPartial?: boolean }) {
  const t = useText();
  let verdict = <Pill tone="good">{t("No missing step found", "未发现缺失的步骤")}</Pill>;
  if (isPartial) verdict = <Pill tone="muted">{t("None missing in what was searched", "已查找范围内无缺失")}</Pill>;
  if (missing) verdict = <Pill tone="bad">{t(`Missing steps: ${missing}`, `缺失 ${missing} 步`)}</Pill>;
  return <span role="status">{missing !== undefined && verdict}</span>;
}

/** One message: a bar on the time axis of all messages, and its steps below it, with their times since its first step. */
function MessageTimeline<R extends Remedy>({
  message,
  of: all,
  lang = "en",
  isOpen: beginsOpen,
  renderRemedy,
}: Props<R> & { message: string }) {
  const t = useText();
  const isOwn = (step: { message: string }) => step.message === message;
  const steps = all.timeline.filter(isOwn).map((step, key) => ({ ...step, key }));
  const missing = all.missing.filter(isOwn).map((step, key) => ({ ...step, key }));
  const topic = all.topics[message];
  const isIncomplete = missing.some(({ stage }) => stage === "search");
  const untitled = isIncomplete ? t("Incomplete", "结果不完整") : t("No message", "没有消息");
  // A timeline that lacked a step stays open, so that the visitor sees the step arrive.
  const [isOpen, setOpen] = useState(beginsOpen(message));
  if (missing.length > 0 && !isOpen) setOpen(true);
  const [start, end] = span(all.timeline);
  const [first, last] = span(steps);
  const share = (ms: number) => `${(100 * ms) / Math.max(1, end - start)}%`;
  return (
    <details className="message-timeline" open={isOpen}>
      <summary>
        <code className={missing.length > 0 ? "bad" : undefined}>{topic ?? untitled}</code>
        <span className="axis" aria-hidden>
          <span className="bar" style={{ left: share(first - start), width: share(last - first) }} />
          {steps.map(({ key, at, stage }) => (
            <span key={key} className={`dot ${STAGES[stage][0]}`} style={{ left: share(at - start) }} />
          ))}
        </span>
        <span className="muted">{duration(last - first)}</span>
      </summary>
      <ol>
        {steps.map(({ key, at, stage, what, client }) => (
          <Step key={key} when={elapsed(at - first)} stage={stage} what={what} client={client} lang={lang} />
        ))}
        {all.waiting.filter(isOwn).map(({ stage, what }) => (
          <Step key={what} when={t("waiting", "等待中")} stage={stage} what={what} lang={lang} />
        ))}
        {missing.map(({ key, stage, why, fix, remedy }) => (
          <li key={key} className="missing">
            <b className="bad">{t("missing", "缺失")}</b>
            <Pill tone="bad">{t(...STAGES[stage][1])}</Pill>
            <div className="action">
              {remedy && <b className="bad">{t(...REASONS[remedy.action])}</b>}
              <span className="bad" lang={lang}>
                {typeof why === "string" ? <CodeSpans>{why}</CodeSpans> : why}
              </span>
              {(remedy && renderRemedy(remedy)) || (
                <span lang={lang}>
                  <CodeSpans>{fix}</CodeSpans>
                </span>
              )}
            </div>
          </li>
        ))}
      </ol>
    </details>
  );
}

type StepProps = { when: string; stage: Stage; what: string; client?: string | null; lang: string };

function Step({ when, stage, what, client, lang }: StepProps) {
  const t = useText();
  const [tone, name]: [Tone, Text] = STAGES[stage];
  // Only a page adds these steps, and it translates them.
  const isOutage = stage === "fault" || stage === "crash" || stage === "restart";
  return (
    <li className={isOutage ? "outage" : undefined}>
      <span className="muted">{when}</span>
      <Pill tone={tone}>{t(...name)}</Pill>
      <div lang={isOutage ? undefined : lang} title={client ?? undefined}>
        {what}
      </div>
    </li>
  );
}

/** The times of the first and the last of these steps. */
const span = (steps: { at: number }[]) => [steps.at(0)?.at ?? 0, steps.at(-1)?.at ?? 0] as const;
