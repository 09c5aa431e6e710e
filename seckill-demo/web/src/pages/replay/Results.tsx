// Shows the red packets of each design after each crash point.
import { type Column, Pill, Rows, useText } from "@checkback/ui";
import type { Demo } from "../../api/types";
import { CHINESE_POINTS, CRASHES, HARMS, TARGETS, VARIANTS } from "./words";

export type Row = Demo["CrashPointComparison"];

export const auditOf = (row: Row, variant: Demo["ShopVariant"]) =>
  row.results.find((result) => result.variant === variant)?.audit;

export const harmsOf = (audit: Demo["RedPacketAudit"]) => HARMS.filter(([harm]) => audit[harm] > 0);

export function Results({ rows, isRunning }: { rows: Row[]; isRunning: boolean }) {
  const t = useText();
  const cell = (row: Row, variant: Demo["ShopVariant"]) => {
    const audit = auditOf(row, variant);
    if (audit) return <Audit audit={audit} />;
    if (row.results.every((result) => result.variant !== variant)) return <span className="muted">–</span>;
    return <span className="muted">{isRunning ? t("running…", "进行中…") : t("not run yet", "尚未运行")}</span>;
  };
  return (
    <Rows
      rows={rows}
      id={(row) => row.target + row.point + row.crash}
      columns={[
        [t("Who dies", "崩溃的进程"), (row) => t(...TARGETS[row.target])],
        [t("Where", "崩溃点"), ({ point }) => t(point, CHINESE_POINTS[point] ?? point)],
        [t("How", "方式"), (row) => t(...CRASHES[row.crash])],
        ...VARIANTS.map(([variant, name]): Column<Row> => [t(...name), (row) => cell(row, variant)]),
      ]}
    />
  );
}

export function Audit({ audit }: { audit: Demo["RedPacketAudit"] }) {
  const t = useText();
  const harms = harmsOf(audit).map(([harm, name]) => `${t(...name)} ${audit[harm]}`);
  return <Pill tone={harms.length > 0 ? "bad" : "good"}>{harms.join(", ") || t("ok", "正确")}</Pill>;
}
