// What the browser tests of the shop and of the console share.
import { test as base, expect } from "@playwright/test";

export * from "./config";
export * from "./inspect";
export * from "./locators";

/** A test that also fails if a script of its page throws. */
export const test = base.extend({
  page: async ({ page }, use) => {
    const errors: Error[] = [];
    page.on("pageerror", (error) => errors.push(error));
    await use(page);
    expect(errors).toEqual([]);
  },
});
