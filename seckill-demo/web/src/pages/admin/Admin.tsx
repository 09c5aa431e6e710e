// The pages of operators.
import { type Destination, Navigation, Page, useText } from "@checkback/ui";
import type { ReactNode } from "react";
import { Redirect, useLocation } from "wouter";
import { Campaigns } from "./Campaigns";
import { Consumers } from "./Consumers";
import { DailySales } from "./DailySales";
import { OrderList } from "./OrderList";
import { Payments, Refunds } from "./Payments";
import { Stock } from "./Stock";

const PAGES: (Destination & { content: ReactNode })[] = [
  { path: "/admin", name: ["Campaigns", "秒杀活动"], content: <Campaigns /> },
  { path: "/admin/orders", name: ["Orders", "订单"], content: <OrderList /> },
  { path: "/admin/payments", name: ["Payments", "支付与对账"], content: <Payments /> },
  { path: "/admin/refunds", name: ["Refunds", "退款"], content: <Refunds /> },
  { path: "/admin/stock", name: ["Stock", "库存"], content: <Stock /> },
  { path: "/admin/consumers", name: ["Consumers", "消费者"], content: <Consumers /> },
  { path: "/admin/sales", name: ["Daily sales", "销售日报"], content: <DailySales /> },
];

export default function Admin() {
  const t = useText();
  const [location] = useLocation();
  const page = PAGES.find(({ path }) => path === location);
  if (!page) return <Redirect to="/admin" replace />;
  return (
    <div className="stack">
      <Navigation label={t("Admin", "管理")} links={PAGES} />
      <Page key={page.path} title={t(...page.name)}>
        {page.content}
      </Page>
    </div>
  );
}
