// What the browser tests of the shop and of the console share.
import { test as base, expect } from "@playwright/test";

export * from "./config";
export * from "./inspect";
export * from "./locators";

/** A test that also fails if a script of its page throws. */
export const test = base.extend({
  page: async ({ page }, use) => {
    const errors: Error[] = [];
    const note = (error: Error) => errors.push(error);
    page.on("pageerror", note);
    await use(page);
    page.off("pageerror", note);
    expect(errors).toEqual([]);
  },
});
