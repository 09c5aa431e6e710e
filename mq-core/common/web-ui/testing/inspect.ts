// What holds for every page: it is accessible in both languages and themes, it fits a phone, and its commands work.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { expect, type Page } from "@playwright/test";
import type axe from "axe-core";

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** A directory that gets a picture of each page in each language, theme and width. */
const PICTURES = process.env.PICTURES;
const DESK = { width: 1440, height: 900 };
const README = { width: 1280, height: 1080 };
/** The picture of a short page ends below it, but has room for a dialog. */
const MIN_HEIGHT = 660;
const MARGIN = 48;
const PHONE = { width: 390, height: 844 };

/** Each look differs from the one before it by one button. The last one is the look in which tests work. */
const LOOKS = [
  { name: "en-dark", button: "Dark", size: DESK },
  { name: "zh-dark", button: "中文", size: PHONE },
  { name: "zh-light", button: "浅色", size: DESK },
  { name: "en-light", button: "English", size: PHONE },
];

/** Runs a command that a page shows, and fails if it does not work. */
type TryCommand = (command: string) => Promise<void>;

/** Returns the inspection of a page. Its property `commands` only tries the commands. */
export function inspector(tryCommand: TryCommand) {
  const commands = (page: Page) => expectCommandsToWork(page, tryCommand);
  const inspect = async (page: Page, name: string) => {
    await commands(page);
    await expectEachLookToWork(page, name);
  };
  return Object.assign(inspect, { commands });
}

async function expectCommandsToWork(page: Page, tryCommand: TryCommand) {
  await expect(page.getByRole("heading", { level: 1 })).toBeVisible();
  await expect(page.locator("[aria-busy=true]")).toHaveCount(0);
  await expect(page.getByText("This page keeps trying")).toHaveCount(0);
  // A status has the command of a change that was made already.
  const commands = page.locator(".command code:not([role=status] *)");
  await expect(commands).not.toHaveCount(0);
  for (const command of new Set(await commands.allTextContents())) await tryCommand(command);
}

async function expectEachLookToWork(page: Page, name: string) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(AXE);
  await page.mouse.move(0, 0);
  for (const look of LOOKS) {
    await page.setViewportSize(look.size);
    await page.locator("header").getByText(look.button).dispatchEvent("click");
    expect.soft(await page.evaluate(flaws), `${name} in ${look.name}`).toEqual([]);
    if (PICTURES) await takePictures(page, `${PICTURES}/${name}-${look.name}`);
  }
  if (PICTURES) {
    await resize(page, README);
    await page.evaluate(() => scrollTo(0, 0));
    const box = await page.locator("main > :last-child").boundingBox();
    const bottom = Math.ceil(box ? box.y + box.height : 0);
    await resize(page, {
      ...README,
      height: Math.min(README.height, Math.max(MIN_HEIGHT, bottom + MARGIN)),
    });
    await page.screenshot({ path: `${PICTURES}/${name}.png` });
  }
  await page.setViewportSize(DESK);
}

/** Runs in the browser. */
async function flaws() {
  const { violations } = await (window as unknown as { axe: typeof axe }).axe.run({
    resultTypes: ["violations"],
    preload: false,
    selectors: false,
  });
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const found = serious.flatMap(({ nodes }) => nodes.map((node) => `${node.html}: ${node.failureSummary}`));
  return document.documentElement.scrollWidth > innerWidth ? [...found, "the page is wider than the window"] : found;
}

async function takePictures(page: Page, path: string) {
  for (const size of [PHONE, DESK]) {
    await resize(page, size);
    await page.screenshot({ path: `${path}-${size.width}.png`, fullPage: true });
  }
}

async function resize(page: Page, size: typeof DESK) {
  await page.setViewportSize(size);
  // Charts follow their frame one picture later.
  await page.evaluate(() => new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn))));
}
