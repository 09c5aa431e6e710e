import { cells, follow, panel, press, row } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, NODES, test } from "./shop";

test("each fault switch observes what it expects", async ({ page }) => {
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
});

test("the result of a fault links to the timeline of its order", async ({ page, request }) => {
  const headers = { "x-admin-token": (await (await request.get("/demo")).json()).admin_token };
  const { order_id } = await (await request.post("/faults/drop-webhook", { headers, timeout: 0 })).json();
  await page.goto("/#/break");
  await follow(panel(page, "Drop a webhook"), "Show the order’s timeline");
  await expect(page.getByLabel("Order id")).toHaveValue(order_id);
  await expect(panel(page, "Timeline").getByText("Order paid", { exact: true })).toBeVisible();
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
