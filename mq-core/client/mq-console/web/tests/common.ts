// The pages that work with any broker. The tests do not depend on each other, although they share a broker.
import { readFile } from "node:fs/promises";
import { cells, follow, panel, press, row, stat } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import type { Testbed } from "./cluster";
import { attentionItem, confirm, dialog, openOverview, outcome, submit, visit } from "./console";

type Test = (title: string, run: (fixtures: { page: Page; testbed: Testbed }) => Promise<void>) => void;
type Inspect = (page: Page, name: string) => Promise<void>;

export function testCommonPages(test: Test, inspect: Inspect) {
  test("the overview leads to a broker, whose setting is changed", async ({ page, testbed: { cluster } }) => {
    await openOverview(page);
    await expect(attentionItem(page, "shipping is online")).toContainText("Its lag is 10");
    await visit(page, "Brokers");
    await expect(row(page, "broker-a")).toContainText("Running");
    await inspect(page, "console-brokers");
    await follow(page, "broker-a");
    await expect(stat(page, "Free")).toHaveText(/\d [MGT]iB/);
    await follow(page, "Runtime statistics");
    await expect(row(page, "putTps").first()).toBeVisible();
    await follow(page, "Settings");
    await page.getByLabel("Find a setting").fill("fileReserved");
    const setting = page.getByRole("row", { name: /^fileReservedTime/ });
    await press(setting, "Change");
    await dialog(page).getByLabel("Value").fill("48");
    await confirm(page, "Change", "broker-a");
    await expect(cells(setting, "Value")).toHaveText(/^48/);
    await inspect(page, "console-settings");
    expect(await cluster.setting("fileReservedTime")).toBe(48);
  });

  test("a topic is added, filtered by its kind, enlarged, sent to, and deleted", async ({
    page,
    testbed: { cluster },
  }) => {
    await page.goto("/topics");
    await press(page, "Add a topic");
    await submit(page, "Add a topic", { Name: "REFUNDS", Queues: "2" });
    await expect(row(page, "REFUNDS")).toContainText("Normal");
    await inspect(page, "console-topics");
    await press(page, "Add a topic");
    await dialog(page).getByLabel("Name").fill("PARCEL_DUE");
    await press(dialog(page), "Add a topic");
    await expect(dialog(page)).toContainText("This name is taken");
    await press(dialog(page), "Cancel");
    await page.getByRole("link", { name: "FIFO" }).click();
    await expect(cells(page, "Topic")).toHaveText(["PARCEL_DUE"]);
    await follow(page, "Of users");
    await page.getByLabel("Find a topic").fill("refu");
    await expect(cells(page, "Topic")).toHaveText(["REFUNDS"]);
    await follow(page, "REFUNDS");
    await press(page, "Change");
    await submit(page, "Change", { Queues: "3" });
    await expect(cells(panel(page, "Route"), "Write queues")).toHaveText("3");
    await press(page, "Send a message");
    await submit(page, "Send a message", { Body: "退款 88", Keys: "refund-1", Properties: "reason=a=b" });
    await expect(outcome(page)).toContainText("broker-a has stored the message");
    await expect(stat(page, "Messages")).toHaveText("1");
    await inspect(page, "console-topic");
    await follow(page, "Show the newest messages");
    await follow(page, "refund-1");
    await expect(panel(page, "Body")).toContainText("退款 88");
    await expect(stat(page, "reason")).toHaveText("a=b");
    await follow(page, "REFUNDS");
    await press(page, "Delete");
    await confirm(page, "Delete", "REFUNDS");
    await expect(page.getByRole("heading", { level: 1 })).toHaveText("Topics");
    await expect.poll(() => cluster.admin("topic list")).not.toContain("REFUNDS");
  });

  test("a group shows its members, and a reset says first what the inbox will skip", async ({ page, testbed }) => {
    const { cluster, shop } = testbed;
    const deliveries = () => shop.lines.filter((line) => line === "points handled order-2").length;
    await page.goto("/groups");
    await press(page, "Add a group");
    await submit(page, "Add a group", { Name: "auditors", Retries: "3" });
    await expect(cells(row(page, "shipping"), "Lag")).toHaveText("10");
    await inspect(page, "console-groups");
    await follow(page, "auditors");
    await expect(stat(page, "Retry limit")).toHaveText("3");
    await press(page, "Delete");
    await confirm(page, "Delete", "auditors");
    expect(await cluster.admin("group list")).not.toContain("auditors");
    await follow(page, "points");
    await expect(stat(page, "Lag")).toHaveText("0");
    await panel(page, "Members").locator("summary").click();
    await expect(stat(page, "Subscriptions")).toContainText("ORDER_PAID");
    await press(page, "Reset offsets");
    await dialog(page).getByLabel("Go on from").selectOption("the oldest message");
    await expect(stat(dialog(page), "Delivered again")).toHaveText("4");
    await expect(dialog(page).getByRole("note")).toContainText("inbox will skip 4 of the 4 messages");
    await inspect(page, "console-reset");
    const before = deliveries();
    await confirm(page, "Reset offsets", "points");
    await expect.poll(deliveries).toBeGreaterThan(before);
  });

  test("a message is found by key, id and time, with its track and trace, and is resent; its producer is listed", async ({
    page,
    testbed,
  }) => {
    const { cluster, shop } = testbed;
    const deliveries = () => shop.lines.filter((line) => line === "points handled order-1").length;
    // The page asks once, and the index follows the log.
    await cluster.admin("message query ORDER_PAID order-1");
    await page.goto("/messages");
    await page.getByLabel("Topic").fill("ORDER_PLACED");
    await page.getByLabel("From").fill("2020-01-01T00:00");
    await press(page, "Find");
    await expect(cells(page, "Body")).toHaveCount(12);
    await inspect(page, "console-messages");
    await page.getByLabel("Find by").selectOption("key");
    await page.getByLabel("Topic").fill("ORDER_PAID");
    await page.getByLabel("Key").fill("order-1");
    await press(page, "Find");
    await expect(cells(page, "Body")).toHaveText(['{"amount":8800,"order":1}']);
    await follow(page, "order-1");
    await expect(row(page, "points")).toContainText("Consumed or skipped");
    await inspect(page, "console-message");
    const id = await stat(page, "Id").innerText();
    const before = deliveries();
    await press(row(page, "points"), "Resend");
    await confirm(page, "Resend", "points");
    await expect.poll(deliveries).toBeGreaterThan(before);
    await follow(page, "Show its trace");
    await expect(row(page, "Sent")).toContainText("order-service");
    await expect(row(page, "Handled").first()).toContainText("Success");
    await inspect(page, "console-trace");
    await page.goto(`/messages?topic=ORDER_PAID&id=${id}`);
    await expect(cells(page, "Message")).toHaveText(["order-1"]);
    await visit(page, "Producers");
    await page.getByLabel("Find a producer group").fill("order-service");
    await expect(cells(page, "Producer group")).toHaveText(["order-service"]);
    await expect(cells(page, "Language and protocol")).toHaveText(["RUST, RocketMQ 5.3.3"]);
    await inspect(page, "console-producers");
  });

  test("messages are filtered by tag, property and body", async ({ page, testbed: { cluster } }) => {
    await cluster.admin("topic create FILTERED");
    await cluster.admin("message send FILTERED red-lamp --tags paid --property shop=a");
    await cluster.admin("message send FILTERED red-chair --tags paid --property shop=b");
    await cluster.admin("message send FILTERED blue-lamp --tags refunded --property shop=a");
    await page.goto("/messages?topic=FILTERED&tags=paid");
    await expect(cells(page, "Body")).toHaveText(["red-lamp", "red-chair"]);
    await page.getByLabel("Tag").fill("");
    await page.getByLabel("Property").fill("shop=a");
    await press(page, "Find");
    await expect(cells(page, "Body")).toHaveText(["red-lamp", "blue-lamp"]);
    await page.getByLabel("Body contains").fill("blue");
    await press(page, "Find");
    await expect(cells(page, "Body")).toHaveText(["blue-lamp"]);
    await inspect(page, "console-filter");
  });

  test("the live tail also shows what arrives during a pause", async ({ page, testbed: { cluster } }) => {
    await cluster.admin("topic create TAILED");
    await cluster.admin("message send TAILED paid-before");
    await page.goto("/messages?topic=TAILED&tail=true&body=paid");
    await expect(page.getByText("No matching message has arrived yet")).toBeVisible();
    await cluster.admin("message send TAILED paid-1");
    await expect(cells(page, "Body")).toHaveText(["paid-1"]);
    await press(page, "Pause");
    for (const text of ["cancelled", "paid-2"]) await cluster.admin(`message send TAILED ${text}`);
    await press(page, "Resume");
    await expect(cells(page, "Body")).toHaveText(["paid-2", "paid-1"]);
  });

  test("a key is explained, and dead letters are resent, exported and dismissed", async ({
    page,
    testbed: { cluster },
  }) => {
    const letters = () => cluster.admin("group dead --json").then((rows) => JSON.parse(rows)[0]?.dead_letters);
    await expect.poll(letters).toBe(2);
    await page.goto("/explain");
    await page.getByLabel("Key").fill("order-5");
    await press(page, "Explain");
    await expect(attentionItem(page, "The message became a dead letter")).toContainText("billing");
    await inspect(page, "console-explain");
    await visit(page, "Dead letters");
    await press(row(page, "billing"), "Resend all");
    await confirm(page, "Resend all", "billing");
    await expect(outcome(page)).toContainText("resent to billing: 2");
    // The product still has no price, so both dead letters come back.
    const stored = () => cluster.admin("message dead billing --all --json").then((rows) => JSON.parse(rows).length);
    await expect.poll(stored).toBe(4);
    expect(await letters()).toBe(2);
    await follow(page, "billing");
    await expect(cells(page, "State")).toHaveCount(2);
    await page.getByLabel("Select order-5").check();
    const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Export as JSON")]);
    expect(JSON.parse(await readFile(await download.path(), "utf8"))).toMatchObject([
      { keys: "order-5", originalTopic: "ORDER_PLACED", body: '{"order":5,"product":"lamp"}', isCut: false },
    ]);
    await press(page, "Dismiss all");
    await confirm(page, "Dismiss all", "billing");
    await expect(page.getByText("No dead letter waits")).toBeVisible();
  });
}
