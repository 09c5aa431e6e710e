import { cells, panel, press } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, test } from "./shop";

test("a load sells exactly its stock in both ways, and its orders fill several pages", async ({ page }) => {
  await page.goto("/#/load");
  await expect(page.getByLabel("Buyers", { exact: true })).toHaveValue(/^[1-9]/);
  const value = (label: string) => page.getByLabel(label, { exact: true }).inputValue();
  const suggested = await Promise.all([value("Buyers"), value("Arrivals per second"), value("Units for sale")]);
  await page.getByLabel("Arrivals per second").fill("1");
  await press(page, "Send the crowd");
  await expect(page.getByRole("alert")).toContainText("choose a rate of at least");
  // A picture shows the load that the page suggests.
  const [users, rate, units] = process.env.PICTURES ? suggested : ["150", "50", "50"];
  await page.getByLabel("Buyers", { exact: true }).fill(users);
  await page.getByLabel("Arrivals per second").fill(rate);
  await page.getByLabel("Units for sale").fill(units);
  await press(page, "Send the crowd");
  const closing = panel(page, "What the tables say");
  await expect(cells(closing, "Orders")).toHaveText([units, units]);
  await expect(cells(closing, "Lost")).toHaveText(["0", "0"]);
  await expect(cells(closing, "Oversold")).toHaveText(["0", "0"]);
  await expect(page.getByText(/the database peaked at [1-9]\d* purchases a second instead of [1-9]/)).toBeVisible();
  await inspect(page, "load");
  await page.getByText("More charts").click();
  await expect(page.getByRole("img", { name: /queue p99: at most [1-9].*database p99: at most [1-9]/ })).toBeVisible();
  await inspect(page, "load-more-charts");

  await page.goto("/#/admin/orders");
  const orders = cells(page, "Timeline");
  await expect(orders).toHaveCount(20);
  const newer = await orders.allTextContents();
  await press(page, "Next page");
  await expect(orders).toHaveCount(20);
  expect(new Set([...newer, ...(await orders.allTextContents())]).size).toBe(40);
});

test("the only unfolded chart shows the arrivals and the load on the database in both modes", async ({ page }) => {
  const run = (database_purchases: number) => ({ samples: [{ at_s: 1, arrivals: 120, database_purchases }] });
  const job = { state: "running", progress: { queued: run(50), direct: run(119) } };
  await page.route("**/demo/load/events", (route) => route.fulfill({ body: `data: ${JSON.stringify(job)}\n\n` }));
  await page.goto("/#/load");
  await expect(page.getByRole("figure").getByRole("img")).toHaveAccessibleName(
    "Buyers who arrive: at most 120; With the queue: at most 50; Straight to the database: at most 119",
  );
  await expect(page.getByRole("figure")).toHaveCount(1);
});

test("the slider sets the rate of orders at the broker", async ({ page }) => {
  await page.goto("/#/load");
  await page.getByRole("slider").press("ArrowRight");
  await expect(panel(page, "Peak shaving")).toContainText("Orders per second: 60");
  await page.reload();
  await page.getByRole("slider").press("ArrowLeft");
  await expect(panel(page, "Peak shaving")).toContainText("Orders per second: 50");
});
