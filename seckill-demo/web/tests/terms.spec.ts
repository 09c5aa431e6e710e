// What a page says before an action is what the action then does.
import { cells, panel, press, row, stat } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import { expectState, inspect, operate, orderTea, pay, test } from "./shop";

const addProduct = (page: Page, id: string, price_minor: number, currency: string) =>
  operate(page, "PUT", `/products/${id}`, { name: id, price_minor, currency, total_units: 1_000 });

/** Pays for a product, and ends on its checkout with the coupon that this has earned. */
async function checkOutWithCoupon(page: Page, product: string, quantity: string, coupon: string) {
  await page.goto(`/#/shop/checkout/${product}`);
  await page.getByLabel("Quantity").fill(quantity);
  await press(page, "Place the order");
  await pay(page, "Your card works");
  await expectState(page, "Shipped");
  await page.goto(`/#/shop/checkout/${product}`);
  await page.getByLabel("Coupon").click();
  await page.getByRole("option", { name: coupon }).click();
}

test("a buyer who types the quantity 100 orders 100 books", async ({ page }) => {
  await page.goto("/#/shop/checkout/book");
  await page.getByLabel("Quantity").clear();
  await page.getByLabel("Quantity").pressSequentially("100");
  await expect(stat(page, "Total")).toHaveText("¥4,500.00");
  await press(page, "Place the order");
  await expect(stat(page, "A thick book × 100")).toHaveText("¥4,500.00");
  await press(page, "Cancel the order");
  await expectState(page, "Closed");
});

test("a quantity that cannot be ordered is rejected, and not replaced by another", async ({ page }) => {
  await page.goto("/#/shop/checkout/book");
  for (const typed of ["0", "1.5", "1,5", "", "101"]) {
    await page.getByLabel("Quantity").fill(typed);
    await press(page, "Place the order");
    await expect(page.getByText("Enter a whole number from 1 to 100.")).toBeVisible();
    await expect(page.getByLabel("Quantity")).toHaveValue(typed);
    await expect(stat(page, "Total")).toHaveText("–");
  }
  await inspect(page, "wrong-quantity");
});

test("a campaign's price is read in the currency of its product", async ({ page }) => {
  await addProduct(page, "fan", 2_000, "JPY");
  await page.goto("/#/admin");
  await page.getByLabel("Name").fill("fans");
  await page.getByLabel("Product", { exact: true }).click();
  await page.getByRole("option", { name: "fan" }).click();
  await page.getByLabel("Price JPY").fill("999.5");
  await press(page, "Create");
  await expect(page.getByText("Enter a whole number of at least 1.")).toBeVisible();
  await page.getByLabel("Price JPY").fill("999");
  await press(page, "Create");
  await expect(cells(row(page, "fans"), "Price")).toHaveText("¥999");
});

test("an amount has the decimals of ISO 4217, and not the browser's", async ({ page }) => {
  await addProduct(page, "rug", 1_500_000, "IQD");
  await page.goto("/#/shop/checkout/rug");
  await expect(stat(page, "Total")).toContainText("1,500.000");
});

test("the checkout shows the payable amount that a coupon leaves in dinars", async ({ page }) => {
  await addProduct(page, "dates", 18_650, "KWD");
  await checkOutWithCoupon(page, "dates", "1", "0.932");
  await expect(stat(page, "Total")).toContainText("17.720");
  await press(page, "Place the order");
  await expect(stat(panel(page, "Summary"), "Total")).toContainText("17.720");
  await pay(page, "Your card works");
  await expectState(page, "Shipped");
});

test("the checkout says how much of a coupon is lost", async ({ page }) => {
  await checkOutWithCoupon(page, "book", "99", "¥222.75");
  await expect(page.getByRole("alert")).toHaveText("This order uses ¥45.00 of the coupon. The other ¥177.75 are lost.");
  await inspect(page, "lost-coupon");
});

test("a buyer is told what a refund charges for a shared red packet", async ({ page }) => {
  await orderTea(page);
  await pay(page, "Your card works");
  await expect(panel(page, "Red packet")).toContainText("If this order is refunded, your wallet pays");
  await press(page, "Share with bob");
  const share = /¥[\d.]+/.exec(await page.getByText(/bob got ¥/).innerText())?.[0];
  await press(page, "Return it for a refund");
  await expect(page.getByRole("dialog")).toContainText(`So far, that is ${share}.`);
  await inspect(page, "refund-terms");
});

test("a buyer is promised only what a partial refund has left", async ({ page }) => {
  await orderTea(page);
  const started = page.waitForResponse(/\/pay$/);
  await pay(page, "Your card works");
  const { gateway_id } = await (await started).json();
  await expectState(page, "Shipped");
  await operate(page, "POST", `/gateway/payments/${gateway_id}/refund`, { amount_minor: 800 });
  await expect(panel(page, "Summary")).toContainText("You have ¥8.00 back.");
  await press(page, "Return it for a refund");
  await expect(page.getByRole("dialog")).toContainText("You get ¥80.00 back.");
});

test("an operator is told what a refund does, and can go back", async ({ page }) => {
  const order = await orderTea(page);
  const orderPage = page.url();
  await pay(page, "Your card works");
  await expectState(page, "Shipped");
  await page.goto("/#/admin/payments");
  await press(row(page, order), "Refund");
  await expect(page.getByRole("dialog")).toContainText(`${order} gets ¥88.00 back`);
  await inspect(page, "operator-refund-terms");
  await press(page, "Go back");
  await page.goto(orderPage);
  await expectState(page, "Shipped");
});
