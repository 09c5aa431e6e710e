import { expect } from "@playwright/test";
import { inspect, onApache as test } from "./cluster";
import { testCommonPages } from "./common";
import { visit } from "./console";

// The pages look as they do with our broker, so only their commands are tried.
testCommonPages(test, inspect.commands);

test("pages that need Checkback's own requests say so", async ({ page }) => {
  await page.goto("/");
  await expect(page.getByRole("note")).toContainText("These brokers are Apache RocketMQ's");
  await expect(page.getByText("Apache's brokers keep no time series")).toBeVisible();
  await inspect(page, "console-apache");
  for (const section of ["Transactions", "Delay and timers"]) {
    await visit(page, section);
    await expect(page.getByRole("heading", { level: 1 })).toHaveText(section);
    await expect(page.getByRole("heading", { name: "This page needs a Checkback broker" })).toBeVisible();
  }
});
