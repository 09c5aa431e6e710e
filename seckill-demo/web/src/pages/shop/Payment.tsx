import { Action, body, Panel, ProblemAlert, type Text, useAction, useText } from "@checkback/ui";
import { Alert, Button, Radio } from "antd";
import { useState } from "react";
import { buyer, operator } from "../../api/clients";
import { useSetup } from "../../api/live";
import { PROBLEMS } from "../../api/problems";
import type { Gateway, Orders } from "../../api/types";
import { Countdown } from "../../ui/Countdown";
import { useFormat } from "../../ui/format";

interface Scenario {
  name: Text;
  expected: Text;
  plan?: Gateway["GatewayFaultPlan"];
  /** Default: a card that works. */
  method?: string;
}

const SCENARIOS = {
  works: {
    name: ["Your card works", "银行卡支付成功"],
    expected: ["The gateway charges you, and tells the shop by a webhook.", "网关扣款并回调商城。"],
  },
  redirects: {
    name: ["You pay with Alipay", "使用支付宝"],
    expected: [
      "You pay or decline on the gateway’s page, and come back here.",
      "你将在网关页面支付或拒绝，然后回到这里。",
    ],
    method: "alipay",
  },
  declines: {
    name: ["Your card is declined", "银行卡被拒绝"],
    expected: ["Nothing is charged, and you can pay again.", "不会扣款，你可以再次支付。"],
    method: "pm_card_visa_chargeDeclined",
  },
  undercharges: {
    name: ["The gateway charges a cent too little", "网关少扣一分钱"],
    expected: ["The shop refunds the charge, and you can pay again.", "商城会退回这笔扣款，你可以再次支付。"],
    plan: { short_charges: 1 },
  },
  fails: {
    name: ["The gateway fails", "网关失败"],
    expected: ["Nothing is charged, and you can pay again.", "不会扣款，你可以再次支付。"],
    plan: { reject_charges: 1 },
  },
  hangs: {
    name: ["The gateway times out", "网关超时"],
    expected: [
      "The gateway charges you and never responds. Its webhook pays the order all the same.",
      "网关扣款后不作应答，但它的回调仍会完成支付。",
    ],
    plan: { hang_charges: 1 },
  },
  loses: {
    name: ["The gateway loses its webhook", "网关丢失回调"],
    expected: [
      "You are charged, and the shop is not told. It finds the charge within a minute, when it reconciles its payments.",
      "已扣款但商城没有收到通知。一分钟内的对账会发现这笔扣款。",
    ],
    plan: { lose_webhooks: 1 },
  },
  crashes: {
    name: ["The order service dies at the worst moment", "订单服务在最糟糕的时刻崩溃"],
    expected: [
      "It dies after its commit, before it tells the broker. A checkback brings your red packet some seconds later.",
      "服务在提交之后、通知消息代理之前崩溃。几秒后，回查会把红包送到。",
    ],
  },
} satisfies Record<string, Scenario>;

interface Props {
  order: Orders["Order"];
  payments: Orders["Payment"][];
  /** Reports each attempt to pay, and whether the order service will die during it. */
  onAttempt: (willCrash: boolean) => void;
}

export function Payment({ order, payments, onAttempt }: Props) {
  const t = useText();
  const { money } = useFormat();
  const { data: setup } = useSetup();
  const [scenario, setScenario] = useState<keyof typeof SCENARIOS>("works");
  const paying = useAction(async () => {
    const { plan = {}, method = "pm_card_visa" }: Scenario = SCENARIOS[scenario];
    onAttempt(scenario === "crashes");
    await operator.PUT("/gateway/faults", { body: plan });
    if (scenario === "crashes") await operator.POST("/demo/crash-point");
    const request = { params: { path: { id: order.id } }, body: { method, return_url: location.href } };
    const started = await body(buyer(order.user_id).POST("/orders/{id}/pay", request));
    if (started.redirect_url) location.assign(started.redirect_url);
    return { ...started, scenario };
  });
  const started = paying.result;
  const hasEnded = payments.some(({ gateway_id, state }) => gateway_id === started?.gateway_id && state !== "started");
  const isCharged = started && !started.redirect_url && !hasEnded;
  const isDeclined = payments.at(-1)?.state === "declined" && !paying.problem && !paying.isRunning && !started;
  const scenarios = Object.entries(SCENARIOS).map(([value, { name }]) => ({ value, label: t(...name) }));
  const closes = setup && (
    <span className="muted">
      {t("Closes in", "剩余支付时间")} <Countdown ms={order.created_ms + setup.seconds_to_pay * 1_000 - Date.now()} />
    </span>
  );
  return (
    <Panel title={t("Payment", "支付")} extra={closes}>
      {isDeclined && <Alert showIcon type="error" title={t(...(PROBLEMS.payment_declined as Text))} />}
      <Radio.Group
        vertical
        aria-label={t("What happens to this payment", "这次支付会遇到什么")}
        options={scenarios}
        value={scenario}
        onChange={(event) => setScenario(event.target.value)}
      />
      <p className="muted" aria-live="polite">
        {t(...SCENARIOS[scenario].expected)}
      </p>
      <Button type="primary" size="large" loading={paying.isRunning} disabled={isCharged} onClick={() => paying.run()}>
        {`${t("Pay", "支付")} ${money(order.amount_minor, order.currency)}`}
      </Button>
      <ProblemAlert problem={paying.problem} />
      {isCharged && (
        <Alert
          showIcon
          type="info"
          title={t("You are charged. The shop waits for the gateway’s webhook.", "已扣款，商城正在等待网关回调。")}
        />
      )}
      {isCharged && started.scenario === "loses" && (
        <Action act={() => operator.POST("/reconciliation")}>{t("Reconcile now", "立即对账")}</Action>
      )}
    </Panel>
  );
}
