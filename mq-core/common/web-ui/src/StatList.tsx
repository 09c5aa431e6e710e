import type { ReactNode } from "react";

export function StatList({ of }: { of: [name: string, value: ReactNode][] }) {
  return (
    <dl className="stats">
      {of.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
