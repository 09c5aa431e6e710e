// Finds and uses the parts of a page as a visitor does: by role and name.
import type { Locator, Page } from "@playwright/test";

type Scope = Page | Locator;

export const panel = (page: Page, name: string) => page.getByRole("region", { name, exact: true });
export const row = (scope: Scope, text: string) => scope.getByRole("row").filter({ hasText: text });
export const stat = (scope: Scope, name: string) => scope.locator(`dt:text-is("${name}") + dd`);
export const cells = (scope: Scope, column: string) => scope.locator(`[data-title="${column}"]`);
export const press = (scope: Scope, name: string | RegExp) => scope.getByRole("button", { name }).click();
export const follow = (scope: Scope, name: string) => scope.getByRole("link", { name }).click();
export const choose = (page: Page, name: string) => page.getByRole("radio", { name }).check();
