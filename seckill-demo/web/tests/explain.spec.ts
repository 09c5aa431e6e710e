import { follow, panel, press, row } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, test } from "./shop";

test("an order without a red packet shows its missing step, and a button repairs it", async ({ page }) => {
  await page.goto("/#/explain");
  await inspect(page, "incidents");
  await press(panel(page, "Paid, but no red packet"), "Make such an order");
  // The stopped group does not subscribe to this event, so it misses only the payment.
  await expect(page.getByText("Order shipped", { exact: true })).toBeVisible();
  const missing = page.getByRole("listitem").filter({ hasText: "red-packet has no consumer online" });
  await expect(missing).toBeVisible();
  await press(page, "中文");
  await expect(page.getByText("red-packet 没有在线的消费者。")).toBeVisible();
  await press(page, "English");
  await inspect(page, "explain");
  await press(missing, "Start the service");
  await expect(page.getByText(/^red packet: /)).toBeVisible();
  const payment = page.getByRole("group").filter({ hasText: "Order paid" });
  await expect(payment).toContainText(/announced the message.*database saved the change.*broker learned/);
  await page.getByLabel("Show technical details").check();
  await expect(page.getByText("the inbox of red-packet has its row").first()).toBeVisible();
  await expect(page.getByText("No missing step found")).toBeVisible();
});

test("a dead letter gets another try, and its parcel leaves", async ({ page }) => {
  await page.goto("/#/explain");
  await press(panel(page, "Paid, but no parcel"), "Make such an order");
  await expect(page.getByText("logistics-carrier moved it to the dead letters")).toBeVisible();
  const order = page.url().slice(-8);
  await page.goto("/#/admin/consumers");
  await expect(row(panel(page, "Backlog"), "logistics-carrier")).toContainText("1 online");
  await inspect(page, "consumers");
  await press(row(page, order), "Send it again");
  await expect(row(page, order)).toContainText("Sent again");
  await follow(page, order);
  const timeline = page.url();
  await page.goto("/#/explain");
  await page.getByLabel("Order id").fill(`…${order}`);
  await page.getByLabel("Order id").press("Enter");
  await expect(page).toHaveURL(timeline);
  await expect(page.getByText("Order shipped", { exact: true })).toBeVisible();
  await expect(page.getByText("No missing step found")).toBeVisible();
});

test("the Chinese timeline of a dead letter quotes the carrier's error", async ({ page }) => {
  await page.goto("/#/explain");
  await press(panel(page, "Paid, but no parcel"), "Make such an order");
  await press(page, "中文");
  const missing = page.getByRole("listitem").filter({ hasText: "logistics-carrier 每次处理都失败了。" });
  await expect(missing).toContainText("the carrier");
  // Later tests get a shop without an open dead letter.
  await press(missing, "重新投递");
  await expect(page.getByText("订单已发货", { exact: true })).toBeVisible();
});
