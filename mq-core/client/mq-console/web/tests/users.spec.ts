import { cells, follow, panel, press, row, stat } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import { type Cluster, inspectLooks, withCluster as test } from "./cluster";
import { confirm, dialog, outcome, submit, visit } from "./console";

const SECRET = "secret-of-admin-for-tests";

async function logIn(page: Page, user: string, secret: string) {
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Secret", { exact: true }).fill(secret);
  await press(page, "Log in");
}

async function expectDenied(page: Page, name: string, reason: string) {
  const button = page.getByRole("button", { name });
  await expect(button).toHaveAccessibleDescription(reason);
  await expect(button).toBeDisabled();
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
  await expectDenied(page, "Add a topic", "Needs Create on Topic:…");
});

/** Gives `orders` a message that `packers` has not read, and logs in a user whose access list has one entry. */
async function logInWithOneEntry(page: Page, cluster: Cluster, action: string, resource: string) {
  await cluster.startCheckback([], undefined, { name: "admin", secret: SECRET });
  const post = async (path: string, data: object) =>
    (await page.request.post(`${cluster.console}api/${path}`, { data, failOnStatusCode: true })).json();
  await post("login", { user: "admin", secret: SECRET });
  await post("topics", { name: "orders", queues: 1 });
  await post("groups", { name: "packers" });
  await post("groups/packers/reset", { topic: "orders", to: "start", confirm: "packers" });
  const { offsetId } = await post("topics/orders/send", { body: "paid" });
  const { secret } = await post("users", { name: "ann", isSuper: false });
  await post("users/ann/entries", { resource, actions: [action], sourceIps: [], allows: true, isDefault: false });
  await post("login", { user: "ann", secret });
  return { offsetId };
}

test("a user with All on a topic sees and changes it, although a group reads it", async ({ page, cluster }) => {
  const { offsetId } = await logInWithOneEntry(page, cluster, "All", "Topic:orders");
  await page.goto(`${cluster.console}topics/orders`);
  await expect(cells(row(page, "packers"), "Lag")).toHaveText("Needs Get on Group:packers");
  await expectDenied(page, "Reset offsets", "Needs Update on Group:packers");
  await press(page, "Change");
  await submit(page, "Change", { Queues: "2" });
  await expect(stat(page, "Queues")).toHaveText("2");
  await inspectLooks(page, "console-topic-owner");
  await page.goto(`${cluster.console}messages/${offsetId}`);
  await expect(panel(page, "Body")).toContainText("paid");
  await expect(panel(page, "Track of each group")).toContainText("You lack a right");
  await inspectLooks(page, "console-message-owner");
});

test("a user with All on a group sees and pauses it", async ({ page, cluster }) => {
  await logInWithOneEntry(page, cluster, "All", "Group:packers");
  await page.goto(`${cluster.console}groups/packers`);
  await expect(stat(page, "Lag")).toHaveText("1");
  await expectDenied(page, "Skip one message", "Needs Update on Topic:orders");
  await press(page, "Pause");
  await submit(page, "Pause");
  await expect(stat(page, "Paused")).toHaveText("until it is resumed");
  await inspectLooks(page, "console-group-owner");
});

test("a user with only Get finds each action disabled, with the right that it needs", async ({ page, cluster }) => {
  await logInWithOneEntry(page, cluster, "Get", "*");
  const pages: Record<string, Record<string, string>> = {
    groups: { "Add a group": "Needs Create on Group:…" },
    "topics/orders": { "Send a message": "Needs Pub on Topic:orders", Delete: "Needs Delete on Topic:orders" },
    "groups/packers": {
      "Reset offsets": "Needs Update on Group:packers and Update on Topic:orders",
      Pause: "Needs Update on Group:packers",
    },
    "brokers/broker-a": { "Remove old files": "Needs Update on Cluster:DefaultCluster" },
  };
  for (const [path, reasons] of Object.entries(pages)) {
    await page.goto(`${cluster.console}${path}`);
    for (const [button, reason] of Object.entries(reasons)) await expectDenied(page, button, reason);
    await inspectLooks(page, `console-only-get-${path.replace("/", "-")}`);
  }
});
