import { stat as fileStatus, readdir } from "node:fs/promises";
import { cells, follow, panel, press, row, stat } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, onCheckback as test } from "./cluster";
import { testCommonPages } from "./common";
import { confirm, dialog, outcome, submit } from "./console";

const MAX_BYTES = 700 * 1024;

testCommonPages(test, inspect);

test("the charts show a lag from before the page was opened", async ({ page }) => {
  const lag = async () =>
    (await (await page.request.get("/api/time-series?group=shipping")).json()).samples.at(-1)?.lag;
  // A broker takes a sample every 30 s.
  await expect.poll(lag, { timeout: 60_000 }).toBe(10);
  await page.goto("/groups/shipping");
  await expect(page.getByRole("img", { name: /^Lag: at most 1\d$/ })).toBeVisible();
  await inspect(page, "console-time-series");
  for (const path of ["/", "/brokers/broker-a", "/topics/PARCEL_DUE"]) {
    await page.goto(path);
    await expect(page.getByRole("img", { name: /^Lag: at most [1-9]/ })).toBeVisible();
  }
});

test("a group's page follows each change of rate or pause", async ({ page }) => {
  await page.goto("/groups/shipping");
  await press(page, "Set rate");
  await submit(page, "Set rate", { "Messages a second": "2" });
  await expect(stat(page, "Limit per second")).toHaveText("2");
  await expect(stat(page, "Time until drained")).toHaveText("5.0 s");
  await press(page, "Pause");
  await submit(page, "Pause");
  await expect(stat(page, "Paused")).toHaveText("until it is resumed");
  await press(page, "Pause");
  const day = new Date(Date.now() + 2 * 86_400_000).toISOString().slice(0, 10);
  await submit(page, "Pause", { "End of the pause": `${day}T12:04` });
  await expect(stat(page, "Paused")).toHaveText(`until ${day} 12:04:00`);
  await inspect(page, "console-rate");
  await press(page, "Resume");
  await expect(stat(page, "Paused")).toHaveText("no");
  await press(page, "Set rate");
  await submit(page, "Set rate", { "Messages a second": "" });
  await expect(stat(page, "Limit per second")).toHaveText("none");
});

test("the server has the address of every section, and no other", async ({ page }) => {
  await page.goto("/");
  const links = page.getByRole("navigation", { name: "Main" }).getByRole("link");
  await expect(links).not.toHaveCount(0);
  for (const link of await links.all())
    await expect(await page.request.get(`${await link.getAttribute("href")}`)).toBeOK();
  expect((await page.request.get("/livez")).status()).toBe(404);
});

test("the timers say what is due when", async ({ page }) => {
  await page.goto("/timers");
  await expect(cells(row(panel(page, "Timers by topic"), "CLOSE_DUE"), "Messages")).toHaveText("11");
  await expect(cells(panel(page, "Due next"), "Message").first()).toHaveText("close-2");
  await expect(cells(panel(page, "Delay levels"), "Delay")).toHaveText(["2 h"]);
  await inspect(page, "console-timers");
});

test("the parked half messages of a producer group are resumed at once", async ({ page }) => {
  await page.goto("/transactions?state=parked");
  await expect(cells(page, "Checks used")).toHaveText(["15 of 15", "15 of 15"]);
  await follow(page, "order-7");
  await press(page, "Resume all");
  await confirm(page, "Resume all", "order-service");
  await expect(outcome(page)).toContainText("2 half messages are checked again");
});

test("the server pages a long list, and a name with percent signs survives an address", async ({ page }) => {
  // Lists are ordered by name, so these topics push none of the other tests to a second page.
  const names = Array.from({ length: 52 }, (_, place) => `z%ab%${100 + place}`);
  for (const name of names)
    await page.request.post("/api/topics", { data: { name, queues: 1 }, failOnStatusCode: true });
  await page.goto(`/topics?search=${encodeURIComponent("%ab%")}`);
  await expect(page.getByText("52 in all")).toBeVisible();
  await expect(cells(page, "Topic")).toHaveCount(50);
  await press(page, "Next page");
  await expect(cells(page, "Topic")).toHaveText(["z%ab%150", "z%ab%151"]);
  await page.getByRole("link", { name: "z%ab%151" }).click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("Topic z%ab%151");
  await expect(cells(panel(page, "Route"), "Read queues")).toHaveText("1");
});

test("the keyboard alone adds a group, and copies a command", async ({ page, testbed: { cluster } }) => {
  await page.goto("/groups");
  const add = page.getByRole("button", { name: "Add a group" });
  await expect(page.getByRole("heading", { level: 1 })).toBeFocused();
  await expect(add).toBeEnabled();
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await expect(dialog(page).getByLabel("Name")).toBeFocused();
  await page.keyboard.type("typists\n");
  await expect(outcome(page)).toContainText("typists");
  await expect(add).toBeFocused();
  await panel(page, "Consumer groups").getByRole("button", { name: "Copy command" }).press("Enter");
  await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toContain(cluster.nameServer);
});

test("a console that only reads says so, and offers no change", async ({ page, testbed: { cluster } }) => {
  await page.goto(`${await cluster.startConsole("--read-only")}groups/shipping`);
  await expect(page.getByRole("note")).toContainText("This console only reads");
  for (const name of ["Reset offsets", "Change", "Delete", "Set rate", "Pause", "Skip one message"]) {
    await expect(page.getByRole("button", { name })).toBeDisabled();
  }
  await inspect(page, "console-read-only");
});

test("the built pages take at most 700 KiB of the program", async () => {
  const names = await readdir("built/pages/assets");
  const sizes = await Promise.all(names.map(async (name) => (await fileStatus(`built/pages/assets/${name}`)).size));
  const bytes = sizes.reduce((sum, size) => sum + size);
  console.log(`the console's pages take ${Math.round(bytes / 1024)} KiB`);
  expect(bytes).toBeLessThanOrEqual(MAX_BYTES);
});
