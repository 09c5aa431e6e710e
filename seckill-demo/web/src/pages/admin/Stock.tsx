import { LivePanel, Pill, Rows, useText } from "@checkback/ui";
import { operator } from "../../api/clients";
import { usePolled, useSales } from "../../api/live";
import type { Sale } from "../../api/types";

export function Stock() {
  return (
    <>
      <SaleStock />
      <ProductStock />
    </>
  );
}

function ProductStock() {
  const t = useText();
  const stock = usePolled(["stock"], () => operator.GET("/admin/stock"));
  return (
    <LivePanel title={t("Products", "常规商品")} of={stock}>
      {(rows) => (
        <Rows
          rows={rows}
          id={(row) => row.product}
          columns={[
            [t("Product", "商品"), ({ product }) => <code>{product}</code>],
            [t("Sold", "已售"), ({ sold }) => sold, "right"],
            [t("Reserved", "预留"), ({ held }) => held, "right"],
            [t("In flash sales", "秒杀占用"), ({ in_sales }) => in_sales, "right"],
            [t("Left", "剩余"), ({ left }) => left, "right"],
          ]}
        />
      )}
    </LivePanel>
  );
}

function SaleStock() {
  const t = useText();
  const sales = useSales();
  return (
    <LivePanel title={t("Stock ledger", "库存台账")} of={sales}>
      {(rows) => (
        <>
          <p className="muted">
            {t(
              "Sold, returned and reserved units are counted from the orders. Stock − sold − returned − reserved − left must be 0 at any moment. Returned units go back to the product, and so does what is left when a campaign is over. Redis differs from the database only while messages are on their way.",
              "已售、退回和预留数量由订单统计得出。总库存 − 已售 − 退回 − 预留 − 剩余，在任何时刻都必须为 0。退回的数量和活动结束后的剩余数量都归还给常规商品。只有消息还在途中时，Redis 才会与数据库不同。",
            )}
          </p>
          <Rows
            rows={rows}
            id={(sale) => sale.id}
            columns={[
              [t("Campaign", "活动"), ({ id }) => <code>{id}</code>],
              [t("Stock", "总库存"), ({ database }) => database.initial, "right"],
              [t("Sold", "已售"), ({ database: { sold, returned = 0 } }) => sold - returned, "right"],
              [t("Returned", "退回"), ({ database: { returned = 0 } }) => returned, "right"],
              [t("Reserved", "预留"), ({ database }) => database.reserved, "right"],
              [t("Left", "剩余"), ({ database }) => database.left, "right"],
              [t("Left in Redis", "Redis 剩余"), ({ gate }) => gate?.left ?? "–", "right"],
              [t("Difference", "差额"), ({ database }) => <Difference {...database} />, "right"],
            ]}
          />
        </>
      )}
    </LivePanel>
  );
}

function Difference({ initial, sold, reserved, left }: Sale["SaleStats"]) {
  const difference = initial - sold - reserved - left;
  return <Pill tone={difference === 0 ? "good" : "bad"}>{difference}</Pill>;
}
