// What an operator types is found, or rejected with the reason, and a time stays a time.
import { cells, press } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, withCluster as test } from "./cluster";
import { confirm, dialog, outcome, submit, visit } from "./console";

test.beforeEach(async ({ cluster }) => {
  await cluster.startCheckback([]);
  await cluster.admin("topic create orders");
});

test("a message is found by the id that Send has shown, without its topic", async ({ page, cluster }) => {
  await page.goto(`${cluster.console}topics/orders`);
  await press(page, "Send a message");
  await submit(page, "Send a message", { Body: "paid" });
  const id = await outcome(page).locator("code").innerText();
  // The page asks once, and the index follows the log.
  await cluster.admin(`message get ${id} --topic orders`);
  await visit(page, "Messages");
  await page.getByLabel("Find by").selectOption("id");
  await page.getByLabel(/^Id/).fill(id);
  await press(page, "Find");
  await expect(cells(page, "Body")).toHaveText(["paid"]);
  await inspect(page, "console-by-id");
});

test("From after Until is an input error", async ({ page, cluster }) => {
  await page.goto(`${cluster.console}messages?topic=orders`);
  await page.getByLabel("From").fill("2026-02-01T00:00");
  await page.getByLabel("Until").fill("2026-01-01T00:00");
  await expect(page.getByRole("alert")).toHaveText("From must not be after Until.");
  await inspect(page, "console-reversed-span");
});

test("a reset shows its whole time, and confirms with it", async ({ page, cluster }) => {
  await cluster.admin("group create packers");
  await cluster.admin("offset reset packers orders --to start --apply");
  await page.setViewportSize({ width: 1280, height: 900 });
  await page.goto(`${cluster.console}groups/packers`);
  await press(page, "Reset offsets");
  const time = dialog(page).getByLabel("Time", { exact: true });
  await time.fill("2026-01-02T03:04:05");
  const lacking = await time.evaluate((field: HTMLElement) => {
    const given = field.offsetWidth;
    field.style.width = "max-content";
    const needed = field.offsetWidth;
    field.style.width = "";
    return needed - given;
  });
  expect(lacking).toBeLessThanOrEqual(0);
  await inspect(page, "console-reset-time");
  await confirm(page, "Reset offsets", "packers");
  await expect(outcome(page)).toContainText("from 2026-01-02 03:04:05");
  await expect(outcome(page)).not.toContainText(/\d{13}/);
});
