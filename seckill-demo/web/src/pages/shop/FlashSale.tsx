import { Action, body, LivePanel, Page, Problem, useText } from "@checkback/ui";
import { type Challenge, pbkdf2, solveChallenge } from "altcha/lib";
import { buyer, visitor } from "../../api/clients";
import { usePolled } from "../../api/live";
import type { Sale } from "../../api/types";
import { useFormat } from "../../ui/format";
import { Picture } from "./Picture";
import { Terms } from "./Terms";
import { useUser } from "./user";

export function FlashSale({ sale }: { sale: string }) {
  const t = useText();
  const { product } = useFormat();
  const [user] = useUser();
  // nginx serves this request from its cache. A stream would take a connection of the service for each visitor.
  const overview = usePolled(["sale", sale], () => visitor.GET("/sales/{sale}", { params: { path: { sale } } }));
  const queue = async () => `/shop/sales/${sale}/queue/${await buy(user, sale)}`;
  return (
    <Page title={t("Flash sale", "限时秒杀")}>
      <LivePanel title={overview.data ? product(overview.data.product) : sale} of={overview}>
        {(now) => (
          <div className="two-columns">
            <Picture product={now.product} />
            <div className="stack">
              <Terms sale={now} />
              <Action
                key={user}
                type="primary"
                size="large"
                block
                disabled={!mayBeOpen(now) || now.left === 0}
                act={queue}
              >
                {t("Buy now", "立即抢购")}
              </Action>
              <p className="muted">
                {t(
                  "Your browser solves a small proof of work, which keeps bots out. Redis then reserves your unit, and a queue brings your purchase to the database.",
                  "浏览器会先完成一次工作量证明以拦截机器人。随后 Redis 为你预留库存，再由队列把请求送到数据库。",
                )}
              </p>
            </div>
          </div>
        )}
      </LivePanel>
    </Page>
  );
}

/** The state comes from a cache and by polling, so it can be this old. */
const MAX_AGE_MS = 3_000;
/** A buyer who is early sends the same ticket again at this interval. */
const RETRY_INTERVAL_MS = 500;

function mayBeOpen({ state, starts_ms, now_ms }: Sale["SaleOverview"]) {
  return state === "open" || (state === "warm" && (starts_ms ?? Infinity) - now_ms < MAX_AGE_MS);
}

/** Returns the id of the purchase. */
async function buy(user: string, sale: string) {
  const params = { path: { sale } };
  const challenge = (await body(visitor.GET("/sales/{sale}/challenge", { params }))) as Challenge;
  const solution = await solveChallenge({ challenge, deriveKey: pbkdf2.deriveKey });
  const proof = btoa(JSON.stringify({ challenge, solution }));
  const { ticket, purchase_id } = await body(buyer(user).POST("/sales/{sale}/tickets", { params, body: { proof } }));
  const deadline = performance.now() + MAX_AGE_MS;
  for (;;) {
    try {
      await buyer(user).POST("/sales/{sale}/purchases/{id}", { params: { path: { sale, id: ticket } }, body: {} });
      return purchase_id;
    } catch (error) {
      const { name } = Problem.from(error);
      // A purchase whose response got lost may have a unit. The page of the queue finds that out.
      if (name === "no_response" || name === "unavailable") return purchase_id;
      if (name !== "not_started" || performance.now() > deadline) throw error;
      await new Promise((resume) => setTimeout(resume, RETRY_INTERVAL_MS));
    }
  }
}
