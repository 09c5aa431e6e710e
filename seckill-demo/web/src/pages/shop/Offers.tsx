import { LivePanel, Page, useText } from "@checkback/ui";
import { Link } from "wouter";
import { useProducts, useSales } from "../../api/live";
import { useFormat } from "../../ui/format";
import { Picture } from "./Picture";
import { Terms } from "./Terms";

export function Offers() {
  const t = useText();
  const { money, product } = useFormat();
  const sales = useSales();
  const products = useProducts();
  return (
    <Page title={t("Offers", "商品")}>
      <LivePanel
        title={t("Flash sales", "限时秒杀")}
        of={sales}
        extra={<Link href="/admin">{t("Plan another one", "新建活动")}</Link>}
      >
        {(all) => (
          <div className="thirds">
            {all
              .filter(({ state }) => state !== "stopped" && state !== "ended")
              .map((sale) => (
                <Link key={sale.id} href={`/shop/sales/${sale.id}`} className="panel">
                  <Picture product={sale.product} />
                  <h3>{product(sale.product)}</h3>
                  <Terms sale={sale} />
                </Link>
              ))}
          </div>
        )}
      </LivePanel>
      <LivePanel title={t("Products", "常规商品")} of={products}>
        {(all) => (
          <div className="thirds">
            {all.map(({ id, name, price_minor, currency }) => (
              <Link key={id} href={`/shop/checkout/${encodeURIComponent(id)}`} className="panel">
                <Picture product={id} />
                <div className="row apart">
                  <h3>{product(id, name)}</h3>
                  {money(price_minor, currency)}
                </div>
              </Link>
            ))}
          </div>
        )}
      </LivePanel>
    </Page>
  );
}
