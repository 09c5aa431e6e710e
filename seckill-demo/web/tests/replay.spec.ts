import { cells, choose, panel, press, row, stat } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import { inspect, test } from "./shop";

/** Starts a replay of fewer points than the page offers, and then opens the page. */
async function replay(page: Page, points: string[]) {
  const headers = { "x-admin-token": (await (await page.request.get("/demo")).json()).admin_token };
  const start = async () => (await page.request.post("/demo/replay", { headers, data: { points } })).status();
  // The shop runs one replay at a time, and that of the previous test may still be running.
  await expect.poll(start).toBe(202);
  await page.goto("/#/replay");
}

test("a replay shows that a consumer without an inbox doubles a red packet", async ({ page }) => {
  await page.goto("/#/replay");
  // A picture shows all crash points.
  await choose(page, process.env.PICTURES ? "All" : "Consumer");
  await press(page, "Run the replay");
  await expect(stat(page, "Crash points done")).toHaveText(/^(\d+) \/ \1$/);
  await expect(page.getByText("running…")).toHaveCount(0);
  await expect(cells(row(page, "before the acknowledgement"), "Commit, then send")).toHaveText("doubled 88");
  await expect(cells(row(page, "before the acknowledgement"), "Outbox, unique key")).toHaveText("ok");
  await expect(cells(row(page, "before the acknowledgement"), "Checkback")).toHaveText("ok");
  await expect(stat(page, "Checkback")).toHaveText(/^0 of \d+$/);
  await inspect(page, "replay");
});

test("the story issues one red packet after all consumers have run", async ({ page }) => {
  await replay(page, ["between commit and send"]);
  const steps = cells(panel(page, "One order with Checkback"), "Step");
  // On a slow machine, the broker may check back more than once.
  await expect(steps.filter({ hasNotText: "Checkback" })).toHaveText([
    "Half message",
    "Commit",
    "Crash",
    "Verdict (OP record)",
    "Red packet",
  ]);
  await expect(steps.nth(3)).toHaveText("Checkback");
});

test("the story says that its checkback comes earlier than by default", async ({ page }) => {
  await replay(page, ["between commit and send"]);
  await expect(panel(page, "One order with Checkback")).toContainText("to 1 s. The default is 6 s.");
});

test("the timeline of the usual code ends at the crash", async ({ page }) => {
  await replay(page, ["between commit and send"]);
  const usual = panel(page, "One order with the usual code");
  await expect(cells(usual, "Step")).toHaveText(["Commit", "Crash"]);
  await expect(usual).toContainText("lost 88");
});

test("the headline does not count the lost disk as a crash", async ({ page }) => {
  await replay(page, ["no replicas", "before the acknowledgement"]);
  await expect(cells(panel(page, "A lost disk"), "Checkback")).toHaveText("lost 264");
  await expect(stat(page, "Checkback")).toHaveText("0 of 1");
  await expect(stat(page, "Commit, then send")).toHaveText("1 of 1");
});

test("the orders of a lost disk get their packets in two steps", async ({ page }) => {
  await replay(page, ["no replicas", "between commit and send"]);
  await expect(panel(page, "1. Find the loss").locator(".pill")).toHaveCount(3);
  await expect(panel(page, "2. Repair it").locator(".pill")).toHaveText("ok");
  await expect(stat(page, "Crash points done")).toHaveText("1 / 1");
  await inspect(page, "replay-repair");
});
