import { cells, choose, panel, press, row, stat } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, test } from "./shop";

test("a replay shows that a consumer without an inbox doubles a red packet", async ({ page }) => {
  await page.goto("/#/replay");
  // A picture shows all crash points.
  await choose(page, process.env.PICTURES ? "All" : "Consumer");
  await press(page, "Run the replay");
  await expect(stat(page, "Crash points done")).toHaveText(/^(\d+) \/ \1$/);
  await expect(cells(row(page, "before the acknowledgement"), "Commit, then send")).toHaveText("doubled 88");
  await expect(cells(row(page, "before the acknowledgement"), "Outbox, unique key")).toHaveText("ok");
  await expect(cells(row(page, "before the acknowledgement"), "Checkback")).toHaveText("ok");
  await expect(stat(page, "Checkback: wrong cents")).toHaveText(process.env.PICTURES ? "264" : "0");
  await inspect(page, "replay");
});

test("a replay of the producer's crashes begins with the story of one order", async ({ page }) => {
  await page.goto("/#/replay");
  await choose(page, "Producer");
  await press(page, "Run the replay");
  const story = panel(page, "One order");
  await expect(story).toContainText(/Half message.*Commit.*Crash.*Checkback.*OP record.*Red packet/);
  await expect(stat(page, "Crash points done")).toHaveText(/^(\d+) \/ \1$/);
});
