import { panel } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import { expectState, inspect, operate, orderTea, pay, test } from "./shop";

/** Shows an order that was placed at 0, and whose payment has steps at these times. Returns the times of its rows. */
async function showPayment(page: Page, times: number[]) {
  const step = (message: string, at: number) => ({ message, at, stage: "visible", source: "log", what: "visible" });
  const json = {
    key: "order",
    topics: { timer: "ORDER_CLOSE_DUE", payment: "ORDER_EVENTS" },
    timeline: [step("timer", 0), ...times.map((at) => step("payment", at))],
    waiting: [],
    missing: [],
  };
  await page.route("**/orders/order/timeline", (route) => route.fulfill({ json }));
  await page.goto("/#/explain/order");
  return page.getByRole("group").filter({ hasText: "Order changed" }).getByText(/^\+/);
}

test("the times of a late payment begin at its first step", async ({ page }) => {
  await expect(await showPayment(page, [65_000, 71_000])).toHaveText(["+0 ms", "+6.0 s"]);
});

test("the times of a timeline keep their seconds after a minute", async ({ page }) => {
  const times = await showPayment(page, [0, 65_000, 71_000, 119_990]);
  await expect(times).toHaveText(["+0 ms", "+1 min 5.0 s", "+1 min 11.0 s", "+2 min 0.0 s"]);
});

test("the timeline comes into view when order-service dies during the payment", async ({ page }) => {
  await page.setViewportSize({ width: 390, height: 844 });
  await orderTea(page);
  await pay(page, "The order service dies");
  await expectState(page, "Shipped");
  // The panel begins one margin below the top of the window.
  await expect.poll(async () => (await panel(page, "Timeline").boundingBox())?.y).toBeCloseTo(16, -1);
});

test("the timeline of a refunded order shows its coupon as issued, and later as withdrawn", async ({ page }) => {
  await orderTea(page);
  await pay(page, "Your card works");
  const message = (title: string) => page.getByRole("group").filter({ hasText: title });
  await expect(message("Order paid")).toContainText("coupon: 4.40 CNY");
  await operate(page, "POST", `/orders/${page.url().split("/").at(-1)}/return`);
  await expectState(page, "Refunded");
  await page.getByText("Refund begun", { exact: true }).click();
  await expect(message("Refund begun")).toContainText("The coupon that this order earned was withdrawn");
  await expect(message("Order paid")).toContainText("coupon: 4.40 CNY");
  await inspect(page, "withdrawn-coupon");
});
