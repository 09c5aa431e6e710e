import { Action, body, LivePanel, Panel, ProblemAlert, Rows, StatList, useAction, useText } from "@checkback/ui";
import { Alert, Button } from "antd";
import { operator } from "../../api/clients";
import { usePostCommand } from "../../api/live";
import { shortId, useFormat } from "../../ui/format";
import { OrderLink } from "../../ui/OrderLink";
import { State } from "../../ui/State";
import { usePaged } from "./paging";

export function Payments() {
  const t = useText();
  return (
    <>
      <Reconciliation />
      <PaymentList path="/admin/payments" title={t("All payments", "全部支付")} />
    </>
  );
}

export function Refunds() {
  const t = useText();
  return (
    <PaymentList
      path="/admin/refunds"
      title={t("Pending, failed and completed refunds", "退款中、退款失败和已退款的支付")}
    />
  );
}

function Reconciliation() {
  const t = useText();
  const command = usePostCommand("/reconciliation");
  const { run, isRunning, result, problem } = useAction(() => body(operator.POST("/reconciliation")));
  return (
    <Panel
      title={t("Reconciliation", "对账")}
      command={command}
      extra={
        <Button type="primary" loading={isRunning} onClick={() => run()}>
          {t("Reconcile now", "立即对账")}
        </Button>
      }
    >
      <p className="muted">
        {t(
          "Each minute the shop compares its payments with the gateway’s events, and makes up for lost webhooks.",
          "商城每分钟与网关事件核对一次，并补上丢失的回调。",
        )}
      </p>
      <div role="status">
        {result && (
          <StatList
            of={[
              [t("Charges compared", "已核对"), result.charges],
              [t("Lost charges found", "补记扣款"), result.settled],
              [t("Lost refunds found", "补记退款"), result.refunded + result.repeated],
              [t("Differences", "差异"), result.problems.length],
            ]}
          />
        )}
      </div>
      {result?.problems.map((text) => (
        <Alert key={text} type="error" title={text} />
      ))}
      <ProblemAlert problem={problem} />
    </Panel>
  );
}

function PaymentList({ path, title }: { path: "/admin/payments" | "/admin/refunds"; title: string }) {
  const t = useText();
  const { money, time } = useFormat();
  const { page, buttons } = usePaged(path, (before) => operator.GET(path, { params: { query: { before } } }));
  const refund = (id: string) => (
    <Action size="small" act={() => operator.POST("/orders/{id}/return", { params: { path: { id } } })}>
      {t("Refund", "退款")}
    </Action>
  );
  const resolve = (id: string, payment_id: string) => (
    <>
      <Action size="small" act={() => operator.POST("/orders/{id}/retry-refund", { params: { path: { id } } })}>
        {t("Try again", "重试")}
      </Action>
      <Action
        size="small"
        act={() => operator.POST("/orders/{id}/repayment", { params: { path: { id } }, body: { payment_id } })}
      >
        {t("Mark as repaid", "标记为已线下退款")}
      </Action>
    </>
  );
  return (
    <LivePanel title={title} of={page} extra={buttons}>
      {({ rows }) => (
        <Rows
          rows={rows}
          id={(payment) => payment.id}
          columns={[
            [t("Order", "订单"), (payment) => <OrderLink id={payment.order_id} />],
            [t("Payment", "网关流水"), ({ gateway_id }) => <code title={gateway_id}>{shortId(gateway_id)}</code>],
            [
              t("State", "状态"),
              ({ id, state, order_id, failure }) => (
                <div className="row">
                  <State is={state} />
                  {state === "paid" && refund(order_id)}
                  {state === "refund_failed" && resolve(order_id, id)}
                  {failure && (
                    <code className="muted" lang="en">
                      {failure}
                    </code>
                  )}
                </div>
              ),
            ],
            [t("Changed", "更新时间"), (payment) => time(payment.updated_ms)],
            [t("Amount", "金额"), (payment) => money(payment.amount_minor, payment.currency), "right"],
            [t("Returned", "已退金额"), (payment) => money(payment.refunded_minor, payment.currency), "right"],
          ]}
        />
      )}
    </LivePanel>
  );
}
