import { Action, LivePanel, Page, Panel, Rows, StatList, useText } from "@checkback/ui";
import { Steps } from "antd";
import { useState } from "react";
import { buyer, operator } from "../../api/clients";
import { usePolled } from "../../api/live";
import type { Orders } from "../../api/types";
import { ConfirmedAction } from "../../ui/ConfirmedAction";
import { shortId, useFormat } from "../../ui/format";
import { STATES, State } from "../../ui/State";
import { Timeline } from "../explain/Timeline";
import { Payment } from "./Payment";
import { RedPacket } from "./RedPacket";
import { RefundTerms } from "./RefundTerms";
import { useUser } from "./user";

function scrollToTimeline(element: HTMLElement | null) {
  element?.scrollIntoView();
}

export function Order({ id }: { id: string }) {
  const t = useText();
  const [user] = useUser();
  const live = usePolled(["order", user, id], () => buyer(user).GET("/orders/{id}", { params: { path: { id } } }));
  const order = live.data;
  const [showsCrash, setShowsCrash] = useState(false);
  const { data: payments = [] } = usePolled(["payments", user, id], () =>
    buyer(user).GET("/orders/{id}/payments", { params: { path: { id } } }),
  );
  return (
    <Page title={`${t("Order", "订单")} ${shortId(id)}`}>
      <div className="two-columns">
        <LivePanel
          title={t("Summary", "订单概要")}
          of={live}
          extra={<span role="status">{order && <State is={order.state} />}</span>}
        >
          {(shown) => (
            <>
              <Summary order={shown} />
              {payments.map((payment) => (
                <RefundNote key={payment.id} payment={payment} />
              ))}
              <Choices order={shown} payments={payments} />
            </>
          )}
        </LivePanel>
        {order?.state === "created" && <Payment order={order} payments={payments} onAttempt={setShowsCrash} />}
        {order?.paid_ms && order.amount_minor > 0 && <RedPacket order={id} />}
        {order?.shipped_ms && !order.returned_ms && (order.returning_ms || order.refunded_ms) && (
          <Panel title={t("Warehouse (you act as the operator)", "仓库（你现在是运营人员）")}>
            <Action act={() => operator.POST("/orders/{id}/return", { params: { path: { id } } })}>
              {t("Confirm that the goods are back", "确认退货已入库")}
            </Action>
          </Panel>
        )}
      </div>
      {order?.paid_ms && (
        <div className="stack after-payment" ref={showsCrash ? scrollToTimeline : undefined}>
          <Timeline order={id} />
          <Texts order={order} />
        </div>
      )}
    </Page>
  );
}

function Summary({ order }: { order: Orders["Order"] }) {
  const t = useText();
  const { money, product, time } = useFormat();
  const later = (["paid", "shipped", "completed", "closed", "refunding", "refunded"] as const).flatMap((state) => {
    const at = order[`${state}_ms`];
    return at ? [{ title: t(...STATES[state][1]), subTitle: time(at) }] : [];
  });
  const steps = [{ title: t("Placed", "已下单"), subTitle: time(order.created_ms) }, ...later];
  return (
    <>
      <StatList
        of={[
          ...order.items.map((item): [string, string] => [
            `${product(item.product)} × ${item.quantity}`,
            money(item.unit_price_minor * item.quantity, order.currency),
          ]),
          [t("Coupon", "优惠"), money(order.discount_minor, order.currency)],
          [t("Total", "合计"), money(order.amount_minor, order.currency)],
        ]}
      />
      <Steps orientation="vertical" size="small" items={steps} current={steps.length} />
    </>
  );
}

/** Says what the order's state does not: that a charge has not paid the order, or that a refund is partial or has failed. */
function RefundNote({ payment }: { payment: Orders["Payment"] }) {
  const t = useText();
  const { money } = useFormat();
  const { state, pays_order } = payment;
  const amount = money(payment.amount_minor, payment.currency);
  const refunded = money(payment.refunded_minor, payment.currency);
  if (state === "refund_failed") {
    return <p>{t("The refund has failed. The shop’s staff will try again.", "退款失败，商城工作人员将重试。")}</p>;
  }
  if (state === "unmatched") {
    return (
      <p>{t(`The shop’s staff will review a charge of ${amount}.`, `商城工作人员将核对一笔 ${amount} 的扣款。`)}</p>
    );
  }
  if (state === "paid" && payment.refunded_minor > 0)
    return <p>{t(`You have ${refunded} back.`, `已退回 ${refunded}。`)}</p>;
  const isBack = state === "refunded" || state === "repaid";
  if (pays_order || (state !== "refund_due" && !isBack)) return null;
  return (
    <p>
      {t(`You were charged ${amount}, which did not pay this order. `, `已扣款 ${amount}，但未用于支付本订单。`)}
      {isBack ? t("You have the money back.", "款项已退回。") : t("A refund follows.", "即将退款。")}
    </p>
  );
}

function Texts({ order: { id, user_id } }: { order: Orders["Order"] }) {
  const t = useText();
  const notices = usePolled(["notices", user_id], () => buyer(user_id).GET("/notices"));
  const chinese = (kind: string) => `订单 ${shortId(id)} ${STATES[kind as Orders["OrderState"]][1][1]}`;
  return (
    <LivePanel title={t("Texts to you", "发给你的通知")} of={notices}>
      {(rows) => (
        <Rows
          rows={rows.filter(({ order_id }) => order_id === id)}
          id={({ key }) => key}
          columns={[
            [t("Channel", "渠道"), ({ channel }) => (channel === "sms" ? t("SMS", "短信") : t("Push", "推送"))],
            [t("Text", "内容"), ({ text, kind }) => t(text, chinese(kind))],
          ]}
        />
      )}
    </LivePanel>
  );
}

function Choices({ order, payments }: { order: Orders["Order"]; payments: Orders["Payment"][] }) {
  const t = useText();
  const { id, state, user_id, sale_id, returning_ms } = order;
  const request = { params: { path: { id } } };
  const owner = buyer(user_id);
  const isSent = state === "shipped" || state === "completed";
  if (isSent && returning_ms) return <p>{t("The refund follows when the goods are back.", "退货入库后即退款。")}</p>;
  const cancel = () => owner.POST("/orders/{id}/cancel", request);
  const cancelLabel = t("Cancel the order", "取消订单");
  const onlyOnce = sale_id && (
    <p>
      {t(
        "Each user buys once in a flash sale, so you cannot buy in this one again.",
        "秒杀每人限购一次，你将无法再次参加本场活动。",
      )}
    </p>
  );
  return (
    <div className="row">
      {state === "created" && !sale_id && <Action act={cancel}>{cancelLabel}</Action>}
      {state === "created" && sale_id && (
        <ConfirmedAction label={cancelLabel} act={cancel}>
          {onlyOnce}
        </ConfirmedAction>
      )}
      {state === "shipped" && (
        <Action act={() => owner.POST("/orders/{id}/complete", request)}>{t("I have the parcel", "确认收货")}</Action>
      )}
      {(state === "paid" || isSent) && (
        <ConfirmedAction
          label={isSent ? t("Return it for a refund", "退货退款") : t("Ask for a refund", "申请退款")}
          act={() => owner.POST(isSent ? "/orders/{id}/return-request" : "/orders/{id}/refund", request)}
        >
          <RefundTerms order={order} payments={payments} />
          {onlyOnce}
        </ConfirmedAction>
      )}
    </div>
  );
}
