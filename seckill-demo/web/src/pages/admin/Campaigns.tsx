import { Action, LivePanel, NumberField, Panel, ProblemAlert, Rows, useAction, useText } from "@checkback/ui";
import { Button, Form, Input, Select } from "antd";
import { useState } from "react";
import { Link } from "wouter";
import { operator } from "../../api/clients";
import { useProducts, useSales } from "../../api/live";
import type { Sale } from "../../api/types";
import { decimalsOf, useFormat } from "../../ui/format";
import { State } from "../../ui/State";

const TOP_UP = 10;

export function Campaigns() {
  const t = useText();
  const { money, product } = useFormat();
  const sales = useSales();
  return (
    <>
      <NewCampaign />
      <LivePanel title={t("Newest campaigns", "最近的活动")} of={sales}>
        {(rows) => (
          <Rows
            rows={rows}
            id={(sale) => sale.id}
            columns={[
              [
                t("Name", "名称"),
                ({ id }) => (
                  <Link href={`/shop/sales/${id}`}>
                    <code>{id}</code>
                  </Link>
                ),
              ],
              [t("Product", "商品"), (sale) => product(sale.product)],
              [t("Price", "价格"), (sale) => money(sale.unit_price_minor, sale.currency), "right"],
              [t("Left", "剩余"), ({ database }) => `${database.left} / ${database.initial}`, "right"],
              [t("State", "状态"), (sale) => <State is={sale.state} />],
              [t("Actions", "操作"), (sale) => sale.state !== "ended" && <Controls sale={sale} />],
            ]}
          />
        )}
      </LivePanel>
    </>
  );
}

function Controls({ sale: { id, state } }: { sale: Sale["SaleOverview"] }) {
  const t = useText();
  const params = { path: { sale: id } };
  // The key changes only after a success, so that a second press after a lost response adds nothing.
  const [key, setKey] = useState(() => crypto.randomUUID());
  const topUp = async () => {
    await operator.POST("/sales/{sale}/top-up", {
      params: { ...params, header: { "idempotency-key": key } },
      body: { units: TOP_UP },
    });
    setKey(crypto.randomUUID());
  };
  const isRunning = state === "open" || state === "rebuilding";
  return (
    <div className="row">
      <Action
        size="small"
        act={() => operator.POST(isRunning ? "/sales/{sale}/stop" : "/sales/{sale}/start", { params })}
      >
        {isRunning ? t("Stop", "停止") : t("Start", "开始")}
      </Action>
      <Action size="small" act={topUp}>
        {t(`Add ${TOP_UP} units`, `补货 ${TOP_UP} 件`)}
      </Action>
      {state === "planned" && (
        <Action size="small" act={() => operator.POST("/sales/{sale}/warm-up", { params })}>
          {t("Warm up", "预热")}
        </Action>
      )}
    </div>
  );
}

const SUGGESTED = { id: "", product: "phone", price: "499", units: "50", seconds: "10" };

function NewCampaign() {
  const t = useText();
  const { product } = useFormat();
  const products = useProducts().data ?? [];
  const choices = products.map(({ id, name }) => ({ value: id, label: product(id, name) }));
  const [chosen, setChosen] = useState(SUGGESTED.product);
  const currency = products.find(({ id }) => id === chosen)?.currency ?? "";
  const decimals = decimalsOf(currency);
  const creating = useAction(({ price, units, seconds, ...terms }: typeof SUGGESTED) =>
    operator.POST("/sales", {
      body: {
        ...terms,
        currency,
        unit_price_minor: Math.round(Number(price) * 10 ** decimals),
        units: Number(units),
        starts_ms: Date.now() + Number(seconds) * 1_000,
      },
    }),
  );
  return (
    <Panel title={t("New campaign", "新建活动")}>
      <Form layout="vertical" requiredMark={false} initialValues={SUGGESTED} onFinish={creating.run}>
        <div className="fields">
          <Form.Item name="id" label={t("Name", "名称")} rules={[{ required: true }]}>
            <Input placeholder="spring-sale" />
          </Form.Item>
          <Form.Item name="product" label={t("Product", "商品")}>
            <Select virtual={false} options={choices} onChange={setChosen} />
          </Form.Item>
          <NumberField
            name="price"
            label={`${t("Price", "价格")} ${currency}`}
            min={1 / 10 ** decimals}
            decimals={decimals}
          />
          <NumberField name="units" label={t("Units", "库存")} />
          <NumberField name="seconds" label={t("Starts in seconds", "几秒后开始")} min={0} />
        </div>
        <Button type="primary" htmlType="submit" disabled={!currency} loading={creating.isRunning}>
          {t("Create", "创建")}
        </Button>
      </Form>
      <ProblemAlert problem={creating.problem} />
    </Panel>
  );
}
