// The charts of the last hour: the rates in and out, and the lag. The brokers keep the samples.
import { Loaded, Panel, StatList, type Text, useText } from "@checkback/ui";
import { type PointerEvent, type PropsWithChildren, useState } from "react";
import { type Api, api, useResponse, useSession } from "../api/client";
import { needsCheckback } from "./Apache";
import { count, localTime } from "./format";

type Sample = Api["TimeSeriesSample"];
type Line = [value: Exclude<keyof Sample, "at">, tone: string, name: Text];

const POLL_MS = 10_000;
/** The charts of a young broker show at least this time, and grow to the whole hour. */
const MIN_SPAN_MS = 5 * 60_000;
const RATES: Line[] = [
  ["inPerSecond", "accent", ["In (solid)", "写入（实线）"]],
  ["outPerSecond", "good", ["Out (dashed)", "消费（虚线）"]],
];
const LAG: Line[] = [["lag", "warn", ["Messages behind", "堆积消息"]]];

/** Without a name in `of`, it shows the cluster. `children` stand above the charts. */
export function TimeSeries({
  of,
  children,
}: PropsWithChildren<{ of: { broker?: string; topic?: string; group?: string } }>) {
  const t = useText();
  const session = useSession();
  const isApache = session?.checkback === false;
  const key = session && !isApache ? ["time-series", of] : null;
  const live = useResponse(key, () => api.GET("/api/time-series", { params: { query: of } }), POLL_MS);
  return (
    <Panel title={t("The last hour", "最近一小时")}>
      {children}
      {isApache || needsCheckback(live) ? (
        <p className="muted">
          {t(
            "Apache's brokers keep no time series, so there are no charts.",
            "Apache 的 Broker 不保存时间序列，因此没有图表。",
          )}
        </p>
      ) : (
        <Loaded of={live}>{(series) => <Charts of={series} />}</Loaded>
      )}
    </Panel>
  );
}

function Charts({ of: { samples, spanMs, stepMs } }: { of: Api["TimeSeries"] }) {
  const t = useText();
  const [pointedAt, setPointedAt] = useState<number>();
  const first = samples[0];
  const last = samples.at(-1);
  if (!first || !last) {
    const seconds = stepMs / 1_000;
    return (
      <p className="muted">
        {t(
          `There is no sample yet. A broker takes one every ${seconds} s.`,
          `暂无采样。Broker 每 ${seconds} 秒采样一次。`,
        )}
      </p>
    );
  }
  const shownMs = Math.min(spanMs, Math.max(MIN_SPAN_MS, last.at - first.at + stepMs));
  const start = last.at - shownMs;
  const x = (at: number) => (100 * (at - start)) / shownMs;
  const selected = samples.find(({ at }) => at >= (pointedAt ?? last.at)) ?? last;
  const point = ({ currentTarget, clientX }: PointerEvent) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    setPointedAt(start + (shownMs * (clientX - left)) / width);
  };
  const chart = (title: string, lines: Line[]) => {
    const peak = Math.max(...samples.flatMap((sample) => lines.map(([value]) => sample[value])));
    const top = Math.max(1, Math.ceil(peak));
    // A sample covers the step before its time. A missing sample leaves a gap.
    const path = (value: Line[0]) =>
      samples.map((sample, place) => {
        const move = samples[place - 1]?.at === sample.at - stepMs ? "L" : "M";
        return `${move}${x(sample.at - stepMs)},${100 - (100 * sample[value]) / top}H${x(sample.at)}`;
      });
    return (
      <div className="chart">
        <StatList
          of={lines.map(([value, tone, name]) => [
            t(...name),
            <span key={value} className={tone}>
              {count(selected[value])}
            </span>,
          ])}
        />
        <figure>
          <div className="row apart muted">
            <span>{title}</span>
            <span>{t(`0 to ${count(top)}`, `0 至 ${count(top)}`)}</span>
          </div>
          <svg
            role="img"
            aria-label={t(`${title}: at most ${count(peak)}`, `${title}：最高 ${count(peak)}`)}
            viewBox="0 0 100 100"
            preserveAspectRatio="none"
            onPointerMove={point}
            onPointerLeave={() => setPointedAt(undefined)}
          >
            {lines.map(([value, tone]) => (
              <path key={value} className={tone} d={path(value).join("")} />
            ))}
            {pointedAt !== undefined && <path className="muted" d={`M${x(selected.at - stepMs / 2)},0V100`} />}
          </svg>
          <figcaption className="row apart muted">
            <span>{timeOfDay(start)}</span>
            <span>{timeOfDay(last.at)}</span>
          </figcaption>
        </figure>
      </div>
    );
  };
  return (
    <>
      {chart(t("Messages per second", "每秒消息数"), RATES)}
      {chart(t("Lag", "堆积"), LAG)}
      <p className="muted">
        {t(
          `The numbers beside the charts are from ${timeOfDay(selected.at)}.`,
          `图表旁的数字采样于 ${timeOfDay(selected.at)}。`,
        )}
      </p>
    </>
  );
}

const timeOfDay = (at: number) => localTime(at).slice("2026-11-21T".length);
