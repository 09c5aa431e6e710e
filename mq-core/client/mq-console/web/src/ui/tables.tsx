// Tables in panels. Each one shows the `mq admin` line that the server sent with its rows.
import { type Column, LivePanel, Panel, Rows, useText } from "@checkback/ui";
import type { ReactNode } from "react";
import type { Page, Paged, Table } from "../api/client";
import { count } from "./format";

export interface TableLayout<Row> {
  title: string;
  extra?: ReactNode;
  id: (row: Row) => string;
  columns: Column<Row>[];
  empty?: ReactNode;
}

export function TablePanel<Row>({ of, title, extra, ...rows }: TableLayout<Row> & { of: Table<Row> }) {
  return (
    <Panel title={title} extra={extra} command={of.command}>
      <Rows rows={of.rows} {...rows} />
    </Panel>
  );
}

export function PagePanel<Row>({ of, title, extra, ...rows }: TableLayout<Row> & { of: Paged<Page<Row>> }) {
  const t = useText();
  return (
    <LivePanel title={title} extra={extra} of={of}>
      {(page) => (
        <>
          <Rows rows={page.rows} {...rows} />
          {(page.next || of.paging.cursor) && (
            <div className="row apart">
              {of.paging.buttons(page.next)}
              {page.total != null && (
                <span className="muted">{t(`${count(page.total)} in all`, `共 ${count(page.total)} 条`)}</span>
              )}
            </div>
          )}
        </>
      )}
    </LivePanel>
  );
}

/** Named values, one below the other. */
export function Facts({ of }: { of: [name: string, value: ReactNode][] }) {
  return (
    <dl className="facts">
      {of.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
