import { cells, follow, panel, press, row, stat } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { confirm, expectState, inspect, operate, orderTea, pay, test } from "./shop";

test("an operator plans, warms up, starts, enlarges and stops a campaign, and its stock adds up", async ({ page }) => {
  await page.goto("/#/admin");
  await page.getByLabel("Name").fill("no spaces");
  await page.getByLabel("Starts in seconds").fill("3600");
  await press(page, "Create");
  await expect(page.getByRole("alert")).toContainText("letters, digits");
  await inspect(page, "campaigns");
  await page.getByLabel("Name").fill("spring");
  await press(page, "Create");
  for (const [button, shown] of [
    ["Warm up", "Warmed up"],
    ["Start", "Open"],
    ["Add 10 units", "60 / 60"],
    ["Stop", "Stopped"],
  ] as const) {
    await press(row(page, "spring"), button);
    await expect(row(page, "spring")).toContainText(shown);
  }
  await follow(page, "Stock");
  await expect(cells(row(page, "spring"), "Left in Redis")).toHaveText("60");
  expect(new Set(await cells(page, "Difference").allTextContents())).toEqual(new Set(["0"]));
  await inspect(page, "stock");
});

test("a reconciliation finds a lost webhook, and lists and report show the payment's refund", async ({ page }) => {
  const order = await orderTea(page);
  const planned = page.waitForResponse("**/gateway/faults");
  const charged = page.waitForResponse("**/pay");
  await pay(page, "The gateway loses its webhook");
  expect(await (await planned).json()).toMatchObject({ lose_webhooks: 1 });
  await charged;
  const day = new Date().toISOString().slice(0, 10);
  await page.goto("/#/admin/payments");
  await press(panel(page, "Reconciliation"), "Reconcile now");
  await expect(stat(page, "Charges compared")).toHaveText(/^[1-9]/);
  await expect(stat(page, "Differences")).toHaveText("0");
  await expect(row(page, order)).toContainText("Paid");
  await inspect(page, "payments");
  await press(row(page, order), "Refund");
  await confirm(page);
  await follow(page, "Refunds");
  await expect(row(page, order)).toContainText("Refunded");
  await inspect(page, "refunds");
  await follow(page, "Orders");
  await page.getByRole("combobox").click();
  await page.getByRole("option", { name: "Refunded" }).click();
  await expect(row(page, order)).toContainText("ada");
  expect(new Set(await cells(page, "State").allTextContents())).toEqual(new Set(["Refunded"]));
  await inspect(page, "orders");
  await follow(page, "Daily sales");
  await page.getByLabel("Day", { exact: true }).fill(day);
  await expect(stat(page, "Refunded")).toHaveText(/^¥[1-9]/);
  await inspect(page, "daily-sales");
});

test("an operator sees a refund that has failed, and tries again", async ({ page }) => {
  const order = await orderTea(page);
  const gateway = (method: string, path: string, data: object) => operate(page, method, `/gateway/${path}`, data);
  const orderPage = page.url();
  await pay(page, "Your card works");
  await expectState(page, "Shipped");
  await gateway("PUT", "faults", { hold_refunds: 1 });
  await page.goto("/#/admin/payments");
  await press(row(page, order), "Refund");
  await confirm(page);
  await expect.poll(() => gateway("POST", "pending-refunds", { succeed: false })).toBe(1);
  await page.goto(orderPage);
  await expect(panel(page, "Summary")).toContainText("The refund has failed");
  await page.goto("/#/admin/refunds");
  await expect(row(page, order)).toContainText("Refund failed");
  await inspect(page, "failed-refund");
  await press(row(page, order), "Mark as repaid");
  await expect(page.getByRole("dialog")).toContainText("has got ¥88.00 back in another way");
  await inspect(page, "repayment-terms");
  await press(page, "Go back");
  await press(row(page, order), "Try again");
  await expect(row(page, order)).toContainText("Refunded");
});

test("an unpaid order holds a unit of its product", async ({ page }) => {
  await orderTea(page);
  await page.goto("/#/admin/stock");
  await expect(cells(row(panel(page, "Products"), "tea"), "Reserved")).toHaveText(/^[1-9]/);
  await expect(cells(row(panel(page, "Products"), "book"), "In flash sales")).toHaveText(/^[1-9]/);
});

test("the tables of sales and of products agree after the refund of a flash sale's order", async ({ page }) => {
  await operate(page, "PUT", "/products/lamp", { name: "Lamp", price_minor: 3_000, total_units: 10 });
  await operate(page, "POST", "/sales", {
    id: "lamps",
    product: "lamp",
    unit_price_minor: 900,
    units: 3,
    starts_ms: Date.now(),
  });
  await page.goto("/#/shop/sales/lamps");
  await press(page, "Buy now");
  await follow(page, "Go to payment");
  await pay(page, "Your card works");
  await press(page, "Return it for a refund");
  await confirm(page);
  await press(page, "Confirm that the goods are back");
  await expectState(page, "Refunded");
  await page.goto("/#/admin/stock");
  await expect(cells(row(page, "lamps"), "Returned")).toHaveText("1");
  await expect(cells(row(page, "lamp"), "Sold")).toHaveText(["0", "0"]);
  await inspect(page, "stock-after-refund");
});
