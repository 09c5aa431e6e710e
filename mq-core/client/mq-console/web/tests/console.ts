// What an operator does on several pages.
import { press } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";

export const dialog = (page: Page) => page.getByRole("dialog");
export const outcome = (page: Page) => page.getByRole("status", { name: "Last change" });
export const attentionItem = (page: Page, words: string) => page.getByRole("listitem").filter({ hasText: words });

export const visit = (page: Page, section: string) =>
  page.getByRole("navigation", { name: "Main" }).getByRole("link", { name: section }).click();

/** Opens the overview, and lets it report lag at once. */
export async function openOverview(page: Page) {
  await page.goto("/");
  await page.getByLabel("Report what waits").selectOption("at once");
}

/** Fills the fields of the open dialog, and sends it. */
export async function submit(page: Page, button: string, fields: Record<string, string> = {}) {
  for (const [label, value] of Object.entries(fields)) await dialog(page).getByLabel(label).fill(value);
  await press(dialog(page), button);
  await expect(dialog(page)).toHaveCount(0);
}

/** Sends the open dialog, whose button stays disabled until exactly this text is typed. */
export async function confirm(page: Page, button: string, text: string) {
  await dialog(page).getByLabel("To confirm").fill(text.slice(0, -1));
  await expect(dialog(page).getByRole("button", { name: button })).toBeDisabled();
  await submit(page, button, { "To confirm": text });
}
