import { Skeleton } from "antd";
import { type PropsWithChildren, type ReactNode, useId } from "react";
import { Command } from "./Command";
import type { Live } from "./live";
import { ProblemAlert } from "./ProblemAlert";
import { useText } from "./preferences";

interface PanelHeader {
  title: string;
  extra?: ReactNode;
}

export function Panel({ title, extra, command, children }: PropsWithChildren<PanelHeader & { command?: string }>) {
  const id = useId();
  return (
    <section className="panel" aria-labelledby={id}>
      <div className="row apart">
        <h2 id={id}>{title}</h2>
        {extra}
      </div>
      {children}
      {command && <Command text={command} />}
    </section>
  );
}

interface LoadedProps<T> {
  of: Live<T>;
  children: (data: T) => ReactNode;
}

/** Shows the response of a service, or that it is on its way, or why it does not come. */
export function Loaded<T>({ of: { data, problem }, children }: LoadedProps<T>) {
  const t = useText();
  return (
    <>
      <ProblemAlert problem={problem} />
      {problem?.isTemporary && <p className="muted">{t("This page keeps trying.", "页面会自动重试。")}</p>}
      {data !== undefined && children(data)}
      {data === undefined && !problem && (
        <div aria-busy>
          <Skeleton title={false} />
        </div>
      )}
    </>
  );
}

/** A panel with the response of a service, and the command that gets the same response. */
export function LivePanel<T>({ of, children, ...head }: PanelHeader & LoadedProps<T>) {
  return (
    <Panel {...head} command={of.command}>
      <Loaded of={of}>{children}</Loaded>
    </Panel>
  );
}
