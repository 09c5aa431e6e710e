import { cells, follow, panel, press, row, stat } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import { withCluster as test } from "./cluster";
import { confirm, dialog, outcome, submit, visit } from "./console";

const SECRET = "secret-of-admin-for-tests";

async function logIn(page: Page, user: string, secret: string) {
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Secret", { exact: true }).fill(secret);
  await press(page, "Log in");
}

test("a Super user logs in and adds a user, who gets only its own rights", async ({ page, cluster }) => {
  await cluster.startCheckback([], undefined, { name: "admin", secret: SECRET });
  await page.goto(cluster.console);
  await logIn(page, "admin", "a guess");
  await expect(page.getByRole("alert")).toContainText("The login failed");
  await logIn(page, "admin", SECRET);

  await visit(page, "Users");
  await press(page, "Add a user");
  await submit(page, "Add a user", { Name: "ann" });
  const secret = await outcome(page).locator("code").innerText();
  await expect(cells(row(page, "ann"), "Status")).toHaveText("Enabled");
  await follow(page, "ann");
  await expect(page.getByText(secret)).toHaveCount(0);

  await press(page, "Add an entry");
  await dialog(page).getByLabel("Pub").check();
  await submit(page, "Add an entry", { Resource: "Topic:orders" });
  await expect(cells(panel(page, "Access list"), "Actions")).toHaveText("Pub");
  const explanation = panel(page, "Which entry decides");
  await explanation.getByLabel("Resource").fill("Topic:payments");
  await press(explanation, "Explain");
  await expect(explanation).toContainText("Deny");
  await press(page, "Set quotas");
  await submit(page, "Set quotas", { "Messages per second": "100" });
  await expect(stat(page, "Messages per second")).toHaveText("100");
  await press(page, "Rotate the secret");
  await confirm(page, "Rotate the secret", "ann");
  const rotated = await outcome(page).locator("code").innerText();
  expect(rotated).not.toBe(secret);

  await press(page, "Log out");
  await logIn(page, "ann", rotated);
  await expect(page.getByText("This page needs the right Get on the cluster")).toBeVisible();
  await expect(page.getByRole("link", { name: "Users" })).toHaveCount(0);
  await visit(page, "Topics");
  await press(page, "Add a topic");
  await dialog(page).getByLabel("Name").fill("payments");
  await press(dialog(page), "Add a topic");
  await expect(dialog(page)).toContainText("The broker does not permit this");
});
