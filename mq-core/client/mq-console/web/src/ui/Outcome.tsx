// Says what the last change did. It stands at the top of the page, because a change often removes the row of its button.
import { body, Command, type Reply, useText } from "@checkback/ui";
import { Alert } from "antd";
import { type ReactNode, useEffect, useSyncExternalStore } from "react";
import { usePathname } from "wouter/use-browser-location";
import { Sentence } from "./format";

export interface ActionResult {
  done: string;
  /** The same in Chinese. A broker's own sentence has no translation. */
  chinese?: string;
  command?: string | null;
  /** A part of the change failed, or the change had no effect. */
  isPartial?: boolean;
  /** What the operator can do about that. */
  advice?: ReactNode;
}

/** Adds the translation of the server's sentence to its reply. */
export const translated = async (reply: Reply<ActionResult>, chinese: string): Promise<ActionResult> => ({
  ...(await body(reply)),
  chinese,
});

let last: (ActionResult & { path: string }) | undefined;
const changes = new EventTarget();

export function announce(done?: ActionResult) {
  last = done && { ...done, path: location.pathname };
  changes.dispatchEvent(new Event("change"));
}

function onChange(changed: () => void) {
  changes.addEventListener("change", changed);
  return () => changes.removeEventListener("change", changed);
}

export function Outcome() {
  const t = useText();
  const outcome = useSyncExternalStore(onChange, () => last);
  const path = usePathname();
  useEffect(() => {
    if (last && last.path !== path) announce();
  }, [path]);
  return (
    <div role="status" className="outcome" aria-label={t("Last change", "最近一次操作")}>
      {outcome && (
        <Alert
          showIcon
          role="none"
          type={outcome.isPartial ? "warning" : "success"}
          title={
            <Sentence lang={outcome.chinese ? t("en", "zh") : "en"}>
              {t(outcome.done, outcome.chinese ?? outcome.done)}
            </Sentence>
          }
          description={
            (outcome.advice || outcome.command) && (
              <>
                {outcome.advice}
                {outcome.command && <Command text={outcome.command} />}
              </>
            )
          }
          closable={{ closeIcon: true, "aria-label": t("Close", "关闭"), onClose: () => announce() }}
        />
      )}
    </div>
  );
}
