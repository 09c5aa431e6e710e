// One chart with both modes of a load. The colour of a line is its mode, and the pattern is its measure.
import { colours, type Text, type Tone, useText, useTheme } from "@checkback/ui";
import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import type { Demo } from "../../api/types";
import "uplot/dist/uPlot.min.css";
import "./chart.css";

/** The pattern of each measure's line, and its name in CSS. */
const DASHES = [
  [[], "solid"],
  [[7, 4], "dashed"],
  [[2, 3], "dotted"],
] as const;

export const MODES: { mode: keyof Demo["LoadComparison"]; tone: Tone; name: Text }[] = [
  { mode: "queued", tone: "accent", name: ["With the queue", "经过队列"] },
  { mode: "direct", tone: "warn", name: ["Straight to the database", "直连数据库"] },
];

export interface Measure {
  field: keyof Demo["LoadSample"];
  name?: Text;
}

interface Props {
  title: Text;
  measures: Measure[];
  isLogarithmic?: boolean;
  /** A measure that both modes share. It is drawn once, as a grey area behind the lines. */
  area?: Required<Measure>;
  height?: number;
  comparison: Demo["LoadComparison"];
}

export function Chart({ title, measures, isLogarithmic = false, area, height = 190, comparison }: Props) {
  const t = useText();
  const [theme] = useTheme();
  const frame = useRef<HTMLDivElement>(null);
  const [plot, setPlot] = useState<uPlot>();
  useEffect(() => {
    const element = frame.current;
    if (!element) return;
    const size = () => ({ width: element.clientWidth, height });
    const chart = new uPlot({ ...options(theme, measures, isLogarithmic), ...size() }, undefined, element);
    const resizing = new ResizeObserver(() => chart.setSize(size()));
    resizing.observe(element);
    setPlot(chart);
    return () => {
      resizing.disconnect();
      chart.destroy();
    };
  }, [theme, measures, isLogarithmic, height]);
  useEffect(() => {
    const table = ({ samples }: Demo["LoadRun"], columns: (Measure | undefined)[]): uPlot.AlignedData => [
      samples.map((sample) => sample.at_s),
      ...columns.map((measure) => samples.map((sample) => (measure ? sample[measure.field] : null))),
    ];
    const lines = MODES.map(({ mode }) => table(comparison[mode], measures));
    plot?.setData(uPlot.join([table(comparison.queued, [area]), ...lines]));
  }, [plot, measures, area, comparison]);
  const describe = (label: string, run: Demo["LoadRun"], { field }: Measure) =>
    `${label}: ${t("at most", "最高")} ${peak(run, field)}`;
  const peaks = MODES.flatMap(({ mode, name }) =>
    measures.map((measure) =>
      describe(measure.name ? `${t(...name)} ${t(...measure.name)}` : t(...name), comparison[mode], measure),
    ),
  );
  if (area) peaks.unshift(describe(t(...area.name), comparison.queued, area));
  return (
    <figure className="chart">
      <h3>{t(...title)}</h3>
      <div ref={frame} role="img" aria-label={peaks.join("; ")} />
      <figcaption className="row">
        {area && (
          <b className="muted">
            <i className="area" /> {t(...area.name)}
          </b>
        )}
        {MODES.map(({ mode, tone, name }) => (
          <b key={mode} className={tone}>
            {t(...name)}
          </b>
        ))}
        {measures.map(
          ({ field, name }, position) =>
            name && (
              <span key={field} className="muted">
                <i style={{ borderTopStyle: DASHES[position]?.[1] }} /> {t(...name)}
              </span>
            ),
        )}
      </figcaption>
    </figure>
  );
}

export const peak = ({ samples }: Demo["LoadRun"], field: Measure["field"]) =>
  Math.round(Math.max(0, ...samples.map((sample) => sample[field] ?? 0)));

const powersOfTen: uPlot.Axis.Splits = (_plot, _axis, min, max) =>
  [0.1, 1, 10, 100, 1_000, 10_000].filter((tick) => min <= tick && tick <= max);

function options(theme: string, measures: Measure[], isLogarithmic: boolean): Omit<uPlot.Options, "width" | "height"> {
  const palette = colours(theme);
  const axis = { stroke: palette.muted, grid: { stroke: palette.line, width: 1 }, ticks: { show: false } };
  const lines = MODES.flatMap(({ tone }) =>
    DASHES.slice(0, measures.length).map(([dash]) => ({
      stroke: palette[tone],
      dash: [...dash],
      width: 2,
      points: { show: false },
    })),
  );
  return {
    legend: { show: false },
    cursor: { show: false },
    scales: {
      x: { time: false, range: (_plot, _first, last) => [0, Math.max(1, last)] },
      y: isLogarithmic ? { distr: 3 } : { range: (_plot, _min, max) => [0, Math.max(1, max * 1.05)] },
    },
    axes: [
      { ...axis, size: 28, values: (_plot, ticks) => ticks.map((tick) => `${tick} s`) },
      { ...axis, size: 60, ...(isLogarithmic && { splits: powersOfTen }) },
    ],
    series: [{}, { stroke: palette.edge, fill: palette.line, points: { show: false } }, ...lines],
  };
}
