import { gzipSync } from "node:zlib";
import { panel, press } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, test } from "./shop";

const MAX_SCRIPT_BYTES = 300 * 1024;

test("the scripts of the first page take at most 300 KiB, compressed", async ({ page }) => {
  const scripts: Promise<Buffer>[] = [];
  page.on("response", (response) => response.url().endsWith(".js") && scripts.push(response.body()));
  await page.goto("/");
  await inspect(page, "home");
  const bytes = (await Promise.all(scripts)).reduce((sum, script) => sum + gzipSync(script).length, 0);
  console.log(`the scripts of the first page take ${Math.round(bytes / 1024)} KiB`);
  expect(bytes).toBeGreaterThan(0);
  expect(bytes).toBeLessThanOrEqual(MAX_SCRIPT_BYTES);
});

test("the keyboard leads from the heading into the shop, and copies a command", async ({ page, shop }) => {
  await page.goto("/");
  await expect(page.getByRole("heading", { level: 1 })).toBeFocused();
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("heading", { name: "Offers" })).toBeFocused();
  await panel(page, "Flash sales").getByRole("button", { name: "Copy command" }).press("Enter");
  await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toBe(`curl '${shop}/sales'`);
});

test("the header links to the console of the shop's broker", async ({ page, request }) => {
  await page.goto("/");
  const address = await page.getByRole("link", { name: "Console" }).getAttribute("href");
  expect(await (await request.get(`${address}api/topics`)).text()).toContain("ORDER_EVENTS");
});

test("the browser remembers language and theme", async ({ page }) => {
  await page.goto("/");
  await press(page, "Dark");
  await press(page, "中文");
  await page.reload();
  await expect(page.getByRole("link", { name: "去秒杀" })).toBeVisible();
  await expect(page.locator("html[lang=zh]")).toHaveCSS("color-scheme", "dark");
});
