import { type PropsWithChildren, type ReactNode, useEffect } from "react";

/** A new page begins at its heading, for the keyboard and for screen readers. */
function begin(heading: HTMLElement | null) {
  heading?.focus({ preventScroll: true });
  scrollTo(0, 0);
}

interface Props {
  title: string;
  lead?: string;
  /** The buttons beside the heading. */
  extra?: ReactNode;
}

export function Page({ title, lead, extra, children }: PropsWithChildren<Props>) {
  useEffect(() => {
    document.title = `${title} · Checkback`;
  }, [title]);
  return (
    <div className="stack">
      <div className="row">
        <hgroup>
          <h1 tabIndex={-1} ref={begin}>
            {title}
          </h1>
          {lead && <p>{lead}</p>}
        </hgroup>
        {extra && <div className="row">{extra}</div>}
      </div>
      {children}
    </div>
  );
}
