// Gives each worker a real shop, and has what tests of several pages do in it.
import { exec, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, open } from "node:fs/promises";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { test as base, choose, inspector, panel, press } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";

const PROGRAMS = process.env.BUILT_PROGRAMS ?? "../../target/debug";
/** `make test-browser NODES=3` runs the tests on a replica group. */
export const NODES = process.env.NODES || "1";

export const test = base.extend<object, { data: string; shop: string }>({
  // biome-ignore lint/correctness/noEmptyPattern: Playwright reads from this pattern which fixtures are needed.
  data: [({}, use, worker) => use(`${worker.project.outputDir}/shop-${worker.workerIndex}`), { scope: "worker" }],
  shop: [
    async ({ data }, use) => {
      await mkdir(data, { recursive: true });
      const file = `${data}/log`;
      const log = await open(file, "w");
      const up = [`${PROGRAMS}/seckill-demo`, "up", "--nodes", NODES, "--data", data];
      const shop = spawn("setpriv", ["--pdeathsig", "TERM", ...up]);
      const ended = once(shop, "exit");
      shop.stderr.pipe(log.createWriteStream());
      for await (const line of createInterface(shop.stdout)) {
        const address = /^The shop is open: (.*)/.exec(line)?.[1];
        if (!address) continue;
        await use(address);
        shop.kill();
      }
      expect(await ended, `the shop runs until it is stopped: see ${file}`).toEqual([0, null]);
    },
    { scope: "worker" },
  ],
  baseURL: ({ shop }, use) => use(shop),
});

const inspectLooks = inspector(async (command) => {
  // The commands of fault switches would break the shop.
  if (!command.startsWith("curl ") || command.includes("/faults/")) return;
  const { stdout } = await promisify(exec)(`${command} --fail`);
  expect(JSON.parse(stdout), command).toBeInstanceOf(Object);
});

/** Checks what holds for every page of the shop. Unlike the console, the shop translates all its sentences. */
export async function inspect(page: Page, name: string) {
  await inspectLooks(page, name);
  await page.locator("header").getByText("中文").dispatchEvent("click");
  await expect(page.locator("html")).toHaveAttribute("lang", "zh");
  expect.soft(await page.evaluate(englishTexts), `English texts of ${name} in Chinese`).toEqual([]);
  await page.locator("header").getByText("English").dispatchEvent("click");
  await expect(page.locator("html")).toHaveAttribute("lang", "en");
}

/** Runs in the browser. Returns each text with two English words in a row, except for code and the details of alerts. */
function englishTexts() {
  return [...document.querySelectorAll("#root *, [role=dialog] *")]
    .filter((element) => !element.closest("code, [role=alert] [lang=en]"))
    .flatMap((element) => [...element.childNodes].filter((node) => node instanceof Text))
    .map((text) => text.data)
    .filter((text) => /[A-Za-z]{2,} [a-z]{2,}/.test(text.replace(/`.*?`/g, "")));
}

export const expectState = (page: Page, state: string) =>
  expect(panel(page, "Summary").getByRole("status")).toHaveText(state);

/** Sends a request as the operator, and returns the response's JSON. */
export async function operate(page: Page, method: string, path: string, data?: object) {
  const headers = { "x-admin-token": (await (await page.request.get("/demo")).json()).admin_token };
  return (await page.request.fetch(path, { method, headers, data, timeout: 0, failOnStatusCode: true })).json();
}

/** Ends on the page of the new order. Returns the end of its id, as lists show it. */
export async function orderTea(page: Page) {
  await page.goto("/#/shop/checkout/tea");
  await press(page, "Place the order");
  await expectState(page, "Unpaid");
  return page.url().slice(-8);
}

export const confirm = (page: Page) => press(page.getByRole("dialog"), "Confirm");

export async function pay(page: Page, scenario: string) {
  await choose(page, scenario);
  await press(page, /^Pay /);
}
