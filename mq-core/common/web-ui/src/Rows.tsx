import type { ReactNode } from "react";
import { useText } from "./preferences";

export type Column<T> = [title: string, cell: (row: T) => ReactNode, align?: "right"];

interface Props<T> {
  rows: T[];
  id: (row: T) => string;
  columns: Column<T>[];
  empty?: ReactNode;
}

/** A table. On a narrow screen each row becomes a list of named values. A cell keeps its state when its title is translated. */
export function Rows<T>({ rows, id, columns, empty }: Props<T>) {
  const t = useText();
  if (rows.length === 0) return <p className="empty">{empty ?? t("There is nothing here yet.", "暂无数据。")}</p>;
  return (
    <table className="rows">
      <thead>
        <tr>
          {columns.map(([title, , align]) => (
            <th key={title} scope="col" className={align}>
              {title}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row) => (
          <tr key={id(row)}>
            {columns.map(([title, cell, align], place) => (
              <td key={place} className={align}>
                <div className="cell" data-title={title}>
                  <div>{cell(row)}</div>
                </div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
