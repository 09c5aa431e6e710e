// The pages of buyers, and the choice among the preset users.
import { type Destination, Navigation, useText } from "@checkback/ui";
import { Radio } from "antd";
import { Route, Switch } from "wouter";
import { useSetup } from "../../api/live";
import { Checkout } from "./Checkout";
import { FlashSale } from "./FlashSale";
import { MyOrders } from "./MyOrders";
import { Offers } from "./Offers";
import { Order } from "./Order";
import { Queue } from "./Queue";
import { useUser } from "./user";
import { Wallet } from "./Wallet";
import "./shop.css";

const LINKS: Destination[] = [
  { path: "/shop", name: ["Offers", "商品"] },
  { path: "/shop/orders", name: ["My orders", "我的订单"] },
  { path: "/shop/wallet", name: ["Wallet", "钱包"] },
];

export default function Shop() {
  const t = useText();
  const [user, setUser] = useUser();
  const users = useSetup().data?.users ?? [user];
  return (
    <div className="stack">
      <div className="row apart">
        <Navigation label={t("Shop", "商城")} links={LINKS} />
        <div className="row">
          <span id="user" className="muted">
            {t("Logged in as", "当前用户")}
          </span>
          <Radio.Group
            aria-labelledby="user"
            options={users}
            value={user}
            onChange={(event) => setUser(event.target.value)}
          />
        </div>
      </div>
      <Switch>
        <Route path="/shop/sales/:sale">{({ sale }) => <FlashSale key={sale} sale={sale} />}</Route>
        <Route path="/shop/sales/:sale/queue/:id">
          {({ sale, id }) => <Queue key={id + user} sale={sale} id={id} />}
        </Route>
        <Route path="/shop/checkout/:product">{({ product }) => <Checkout key={product} id={product} />}</Route>
        <Route path="/shop/orders/:id">{({ id }) => <Order key={id} id={id} />}</Route>
        <Route path="/shop/orders" component={MyOrders} />
        <Route path="/shop/wallet" component={Wallet} />
        <Route component={Offers} />
      </Switch>
    </div>
  );
}
