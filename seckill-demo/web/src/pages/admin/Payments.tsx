import { Action, body, LivePanel, Panel, ProblemAlert, Rows, StatList, useAction, useText } from "@checkback/ui";
import { Alert, Button } from "antd";
import { operator } from "../../api/clients";
import { usePostCommand } from "../../api/live";
import type { Orders } from "../../api/types";
import { ConfirmedAction } from "../../ui/ConfirmedAction";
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
              (payment) => (
                <div className="row">
                  <State is={payment.state} />
                  {payment.state === "paid" && <RefundButton payment={payment} />}
                  {payment.state === "refund_failed" && <FailedRefundButtons payment={payment} />}
                  {payment.failure && (
                    <code className="muted" lang="en">
                      {payment.failure}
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

function RefundButton({ payment }: { payment: Orders["Payment"] }) {
  const t = useText();
  const amount = useFormat().money(payment.amount_minor - payment.refunded_minor, payment.currency);
  const order = shortId(payment.order_id);
  const params = { path: { id: payment.order_id } };
  return (
    <ConfirmedAction
      size="small"
      label={t("Refund", "退款")}
      act={() => operator.POST("/orders/{id}/return", { params })}
    >
      <p>{t(`The buyer of order ${order} gets ${amount} back.`, `将向订单 ${order} 的买家退回 ${amount}。`)}</p>
      <p>
        {t(
          "The goods are for sale again. If they were shipped, you confirm that they are back.",
          "商品将重新上架。如已发货，此操作即确认退货已入库。",
        )}
      </p>
      <p>
        {t(
          "The buyer loses the order’s points, coupon and red packet, and pays for the packet’s opened shares. If the coupon was spent already, the shop bears that discount.",
          "买家将失去本订单的积分、优惠券和红包，红包已被领取的金额从买家钱包扣回。如果优惠券已被使用，该优惠由商城承担。",
        )}
      </p>
    </ConfirmedAction>
  );
}

function FailedRefundButtons({ payment }: { payment: Orders["Payment"] }) {
  const t = useText();
  const amount = useFormat().money(payment.amount_minor - payment.refunded_minor, payment.currency);
  const params = { path: { id: payment.order_id } };
  return (
    <>
      <Action size="small" act={() => operator.POST("/orders/{id}/retry-refund", { params })}>
        {t("Try again", "重试")}
      </Action>
      <ConfirmedAction
        size="small"
        label={t("Mark as repaid", "标记为已线下退款")}
        act={() => operator.POST("/orders/{id}/repayment", { params, body: { payment_id: payment.id } })}
      >
        <p>
          {t(
            `You confirm that the buyer has got ${amount} back in another way. The shop will not try this refund again.`,
            `此操作确认买家已通过其他方式收到 ${amount}。商城不会再重试这笔退款。`,
          )}
        </p>
      </ConfirmedAction>
    </>
  );
}
