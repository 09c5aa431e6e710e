import { cells, follow, panel, press, row } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, NODES, operate, test } from "./shop";

test("each fault switch observes what it expects, and its order's timeline shows the fault", async ({ page }) => {
  await page.goto("/#/break");
  const switches = page.getByRole("region").filter({ hasText: "Switch on" });
  await expect(switches).toHaveCount(8);
  for (const one of await switches.all()) {
    if (NODES === "1" && (await one.innerText()).includes("Kill the master")) {
      await expect(one.getByRole("button", { name: "Switch on" })).toBeDisabled();
      await expect(one.getByRole("status")).toContainText("This switch needs three replicas");
      continue;
    }
    await press(one, "Switch on");
    await expect(one.getByRole("status")).toContainText("As expected");
  }
  await page.reload();
  await expect(page.getByText("As expected ·")).toHaveCount(NODES === "1" ? 7 : 8);
  await expect(page.getByRole("link", { name: "Show the order’s timeline" })).toHaveCount(NODES === "1" ? 7 : 8);
  await inspect(page, "break");
  for (const { name, outcome } of await operate(page, "GET", "/faults")) {
    if (!outcome) continue;
    await page.goto(`/#/explain/${outcome.order_id}`);
    await expect(page.getByLabel("Order id")).toHaveValue(outcome.order_id);
    await expect(
      page
        .getByRole("listitem")
        .getByText(/^(Fault|Crash)$/)
        .first(),
      name,
    ).toBeVisible();
  }
});

test("the result of a dropped webhook links to a timeline that shows it", async ({ page }) => {
  const { order_id } = await operate(page, "POST", "/faults/drop-webhook");
  await page.goto("/#/break");
  await follow(panel(page, "Drop a webhook"), "Show the order’s timeline");
  await expect(page.getByLabel("Order id")).toHaveValue(order_id);
  await expect(panel(page, "Timeline").getByText("Order paid", { exact: true })).toBeVisible();
  await expect(page.getByText("first webhook failed, so it called again")).toBeVisible();
  await inspect(page, "dropped-webhook");
});

test("the timeline shows a second delivery", async ({ page }) => {
  const { order_id } = await operate(page, "POST", "/faults/deliver-twice");
  await page.goto(`/#/explain/${order_id}`);
  await expect(page.getByText("to each service a second time")).toBeVisible();
  await inspect(page, "second-delivery");
});

test("the timeline says why a checkback is gone after the broker was killed", async ({ page }) => {
  const { order_id } = await operate(page, "POST", "/faults/kill-order-service");
  await page.goto(`/#/explain/${order_id}`);
  const payment = page.getByRole("group").filter({ hasText: "Order paid" });
  await expect(payment).toContainText("The broker asked the shop");
  await expect(payment).not.toContainText("forgets its checkbacks");
  await operate(page, "POST", "/faults/restart-broker");
  await expect(payment).toContainText(/announced the message.*forgets its checkbacks.*broker learned/);
  await inspect(page, "forgotten-checkback");
});

test("live data go on after nginx was killed", async ({ page }) => {
  await page.goto("/#/break");
  await press(row(page, "nginx"), "kill -9");
  await expect(cells(row(page, "nginx"), "Restarts")).toHaveText("1");
});

test("nothing breaks or repairs the shop without the operator's token", async ({ request }) => {
  const { paths } = await (await request.get("/openapi/demo.json")).json();
  const changing = Object.keys(paths).filter((path) => paths[path].post);
  expect(changing).toContain("/demo/remedies");
  for (const path of changing) expect((await request.post(path.replace("{name}", "orders"))).status(), path).toBe(403);
});

test("nginx passes a webhook of 20 KB to the order service", async ({ request }) => {
  const response = await request.post("/gateway/webhook", { data: { padding: "x".repeat(20_000) } });
  expect(await response.text()).toContain("signature");
});
