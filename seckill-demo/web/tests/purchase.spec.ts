import { spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { cells, choose, follow, panel, press, stat } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { confirm, expectState, inspect, orderTea, pay, test } from "./shop";

test("a buyer in a flash sale gets one red packet although order-service dies during the payment", async ({ page }) => {
  await page.goto("/#/shop");
  await choose(page, "cleo");
  await inspect(page, "offers");
  await follow(panel(page, "Flash sales"), "100 of 100 left");
  await expect(page.getByRole("button", { name: "Buy now" })).toBeEnabled();
  await inspect(page, "sale");
  const sale = page.url();
  await press(page, "Buy now");
  await follow(page, "Go to payment");
  await expectState(page, "Unpaid");
  await inspect(page, "payment");
  await pay(page, "The order service dies");
  await press(panel(page, "Red packet"), "Open");
  await expect(page.getByText(/cleo got ¥/)).toBeVisible();
  const share = /¥[\d.]+/.exec(await page.getByText(/cleo got ¥/).innerText())?.[0];
  await page.reload();
  await expect(panel(page, "Red packet").getByRole("button", { name: "Opened" })).toBeDisabled();
  await expectState(page, "Shipped");
  await expect(page.getByText("No missing step found")).toBeVisible();
  const steps = panel(page, "Timeline").getByRole("listitem");
  await expect(steps.filter({ hasText: /died|restarted|asked the shop/ })).toContainText([
    "order-service died",
    "order-service was restarted",
    "The broker asked the shop",
  ]);
  await expect(steps.filter({ hasText: "red packet: 4.99 CNY" })).toBeVisible();
  await expect(page.getByText("points: +499", { exact: true })).toBeVisible();
  await expect(panel(page, "Texts to you")).toContainText("is paid: 499.00 CNY");
  await expect(
    panel(page, "Timeline")
      .locator(".message-timeline")
      .filter({ hasText: /127\.0\.0\.1|minor units/ }),
  ).toHaveCount(0);
  await inspect(page, "order");

  await follow(page, "Wallet");
  await expect(stat(panel(page, "Money"), "Balance")).toHaveText(`${share}`);
  await expect(stat(panel(page, "Points"), "Balance")).toHaveText("499");
  await expect(cells(panel(page, "Coupons"), "Amount")).toHaveCount(1);
  await inspect(page, "wallet");

  await page.goto(sale);
  await expect(page.getByText("99 of 100 left")).toBeVisible();
  await press(page, "Buy now");
  await expect(page.getByRole("alert")).toContainText("Each user buys once");
});

test("a payment that the gateway rejected can be made again, and earns a coupon whose use prevents a return", async ({
  page,
}) => {
  await page.goto("/#/shop");
  await choose(page, "bob");
  await orderTea(page);
  await pay(page, "The gateway fails");
  await expect(page.getByRole("alert")).toContainText("The gateway did not confirm");
  await pay(page, "Your card works");
  await press(page, "I have the parcel");
  await expectState(page, "Completed");
  const earning = page.url();

  await page.goto("/#/shop/checkout/book");
  await expect(stat(page, "Total")).toHaveText("¥45.00");
  await inspect(page, "checkout");
  await page.getByLabel("Coupon").click();
  await page.getByRole("option", { name: "¥" }).click();
  const total = await stat(page, "Total").innerText();
  expect(total).not.toBe("¥45.00");
  await press(page, "Place the order");
  await expect(stat(panel(page, "Summary"), "Total")).toHaveText(total);
  const spending = page.url();
  await page.goto(earning);
  await press(page, "Return it for a refund");
  await confirm(page);
  await expect(page.getByRole("alert")).toContainText("Another order uses the coupon");
  await expect(page.getByRole("button", { name: "Confirm that the goods are back" })).toHaveCount(0);
  await page.goto(spending);
  await press(page, "Cancel the order");
  await follow(page, "My orders");
  await expect(cells(page, "State")).toHaveText(["Closed", "Completed"]);
  await inspect(page, "my-orders");
});

test("an order is paid although the gateway times out, and its buyer gets a refund", async ({ page }) => {
  await orderTea(page);
  const response = page.waitForResponse("**/pay");
  await pay(page, "The gateway times out");
  await press(page, "Return it for a refund");
  await confirm(page);
  await press(page, "Confirm that the goods are back");
  await expectState(page, "Refunded");
  await expect(panel(page, "Red packet")).toContainText("Refunded");
  expect((await response).status()).toBe(502);
  await press(page, "中文");
  await expect(page.getByText("积分: +88", { exact: true })).toBeVisible();
});

test("a buyer sees the refund of a charge that did not pay the order", async ({ page }) => {
  await orderTea(page);
  await pay(page, "The gateway charges a cent too little");
  await expect(panel(page, "Summary")).toContainText(/You were charged ¥87.99.*You have the money back/);
  await pay(page, "Your card is declined");
  await expect(page.getByRole("alert")).toContainText("The payment was declined");
  await press(page, "Cancel the order");
  await expectState(page, "Closed");
});

test("a buyer declines on the gateway's page, comes back, and then pays there", async ({ page }) => {
  await orderTea(page);
  await pay(page, "You pay with Alipay");
  await expect(page.getByText("88.00 CNY")).toBeVisible();
  await press(page, /^Decline/);
  await expect(page.getByRole("alert")).toContainText("The payment was declined");
  await inspect(page, "declined");
  await pay(page, "You pay with Alipay");
  await press(page, /^Pay · /);
  await expectState(page, "Shipped");
});

test("a buyer sees the position in the queue while the database is locked, also without a stream", async ({
  page,
  data,
}) => {
  await page.goto("/#/shop");
  await follow(panel(page, "Flash sales"), "2 of 2 left");
  await expect(page.getByRole("button", { name: "Buy now" })).toBeEnabled();
  const writer = spawn("sqlite3", ["-cmd", ".timeout 60000", `${data}/orders.db`]);
  writer.stdin.write("BEGIN IMMEDIATE; SELECT 'locked';\n");
  await once(writer.stdout, "data");
  await press(page, "Buy now");
  await expect(stat(page, "Your position")).toHaveText("1");
  await page.route("**/events", (route) => route.abort());
  await page.reload();
  await expect(stat(page, "Your position")).toHaveText("1");
  // The next poll is held back, so that the page stays as it is although the database goes on.
  const polling = new EventEmitter();
  await page.route("**/purchases/*", (route) => polling.emit("poll", route), { times: 1 });
  const [poll] = await once(polling, "poll");
  writer.stdin.end();
  await inspect(page, "queue");
  await poll.continue();
  await follow(page, "Go to payment");
  await press(page, "Cancel the order");
  await expect(page.getByRole("dialog")).toContainText("you cannot buy in this one again");
  await inspect(page, "cancellation-terms");
  await confirm(page);
  await expectState(page, "Closed");
});
