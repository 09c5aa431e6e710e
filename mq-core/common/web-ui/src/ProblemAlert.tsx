import { Alert } from "antd";
import { createContext, use } from "react";
import { CodeSpans } from "./CodeSpans";
import { type Text, useText } from "./preferences";
import type { Problem } from "./problem";

/** The headline of each problem, by its name. */
export const ProblemTitles = createContext<Record<string, Text>>({});

/** Says what went wrong, with the service's own words below. */
export function ProblemAlert({ problem }: { problem?: Problem }) {
  const t = useText();
  const titles = use(ProblemTitles);
  if (!problem) return null;
  const title = t(...(titles[problem.name] ?? ["The request did not succeed.", "请求未成功。"]));
  const detail = (
    <span lang="en">
      <code>{problem.name}</code>: <CodeSpans>{problem.message}</CodeSpans>
    </span>
  );
  return <Alert showIcon type={problem.isTemporary ? "warning" : "error"} title={title} description={detail} />;
}
