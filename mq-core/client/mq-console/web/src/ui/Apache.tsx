// What pages say beside Apache RocketMQ, whose brokers do not know Checkback's own requests.
import { type Live, Panel, useText } from "@checkback/ui";
import { Alert } from "antd";
import { useSession } from "../api/client";

export const needsCheckback = ({ problem }: Live<unknown>) => problem?.name === "needs_checkback";

/** Stands for a whole page. `children` says what Apache's broker does not report. */
export function NeedsCheckback({ children }: { children: string }) {
  const t = useText();
  return (
    <Panel title={t("This page needs a Checkback broker", "此页面需要 Checkback Broker")}>
      <p className="muted">{children}</p>
    </Panel>
  );
}

/** Says what a page lacks if all brokers are Apache's. */
export function BesideApache({ children }: { children: string }) {
  return useSession()?.checkback === false && <Alert role="note" showIcon type="info" title={children} />;
}
