// Each incident is real. The operator begins at the overview and uses only the console; `mq admin` then asks the broker.
import { randomBytes } from "node:crypto";
import { cells, follow, panel, press, row, stat } from "@checkback/ui/testing";
import { expect, type Page } from "@playwright/test";
import { FAST_CHECKS, inspect, shell, onOwnCheckback as test, withCluster } from "./cluster";
import { attentionItem, confirm, dialog, openOverview, outcome, submit, visit } from "./console";

test("a consumer that is stuck on one message goes on once that message is skipped", async ({ page, testbed }) => {
  const { cluster, shop } = testbed;
  await openOverview(page);
  await expect(attentionItem(page, "shipping is online")).toContainText("Its lag is 10");
  await expect(attentionItem(page, "in its dead-letter queue")).toContainText("billing has 2 messages");
  await expect(attentionItem(page, "has parked")).toContainText("2 half messages");
  await inspect(page, "console-overview");
  await follow(attentionItem(page, "shipping is online"), "Open the group");
  await expect(cells(panel(page, "Members"), "Lag")).toHaveText("10");
  await inspect(page, "console-group");
  await press(row(page, "PARCEL_DUE"), "Skip one message");
  await expect(dialog(page)).toContainText("<parcel order=3>");
  await inspect(page, "console-skip");
  expect(shop.lines).not.toContain("shipping handled parcel-4");
  await confirm(page, "Skip one message", "shipping");

  await shop.printed(/^shipping handled parcel-12/);
  const parcels = new Set(shop.lines.flatMap((line) => /^shipping handled parcel-(\d+)/.exec(line)?.[1] ?? []));
  expect([...parcels].join()).toBe("1,2,4,5,6,7,8,9,10,11,12");
  await expect.poll(() => cluster.admin("group lag")).not.toContain("shipping");
  await visit(page, "Overview");
  await expect(attentionItem(page, "shipping is online")).toHaveCount(0);
  await follow(attentionItem(page, "shipping has 1 message"), "Open the dead letters");
  await expect(row(panel(page, "Dead-letter list"), "skipped by an operator")).toContainText("<parcel order=3>");
});

test("poisoned messages show their error, and are handled once its cause is fixed", async ({ page, testbed }) => {
  const { cluster, shop } = testbed;
  await openOverview(page);
  await follow(attentionItem(page, "in its dead-letter queue"), "Open the dead letters");
  await expect(row(panel(page, "Dead-letter list"), "PRICES has no price for lamp")).toHaveCount(2);
  await page.getByLabel("Select the page").check();
  await inspect(page, "console-dead-letters");
  await visit(page, "Topics");
  await follow(page, "PRICES");
  await press(page, "Send a message");
  await submit(page, "Send a message", { Body: '{"price":4900}', Keys: "lamp" });
  await shop.printed(/^billing handled lamp/);
  await visit(page, "Dead letters");
  await expect(cells(row(page, "billing"), "Waiting")).toHaveText("2");
  await inspect(page, "console-dead-letter-groups");
  await follow(page, "billing");
  await page.getByLabel("Select the page").check();
  await press(page, "Resend 2 selected");

  for (const order of [5, 6]) await shop.printed(new RegExp(`^billing handled order-${order}`));
  await expect.poll(() => cluster.admin("group lag")).not.toContain("billing");
  expect(await cluster.admin("message read %RETRY%billing")).toMatch(/order-5.*order-6|order-6.*order-5/s);
  await visit(page, "Overview");
  await expect(attentionItem(page, "shipping is online")).toBeVisible();
  await expect(attentionItem(page, "billing")).toHaveCount(0);
});

test("the dead letters of a key or an error are changed after a preview, and closed ones are not selected", async ({
  page,
}) => {
  await page.goto("/groups/billing");
  await expect(stat(page, "Dead letters")).toHaveText("2");
  await press(page, "Delete");
  await expect(cells(row(dialog(page), "PRICES has no price for lamp"), "Count")).toHaveText("2");
  await press(dialog(page), "Cancel");

  await page.goto("/dead-letters/billing");
  const error = row(panel(page, "By error"), "PRICES has no price for lamp");
  await expect(cells(error, "Count")).toHaveText("2");
  await page.getByLabel("Key", { exact: true }).fill("order-5");
  await press(page, "Dismiss the matches");
  await expect(dialog(page)).toContainText("Open dead letters: 1");
  await confirm(page, "Dismiss the matches", "billing");
  await page.getByLabel("Key", { exact: true }).fill("");
  await expect(cells(error, "Count")).toHaveText("1");
  await press(error, "Resend");
  await confirm(page, "Resend", "billing");
  await expect(outcome(page)).toContainText("resent to billing: 1");

  // The product still has no price, so the resent one comes back.
  await follow(page, "All on disk");
  await expect(cells(page, "State")).toHaveCount(3);
  await page.getByLabel("Select the page").check();
  await expect(page.getByRole("button", { name: "Resend 1 selected" })).toBeEnabled();
});

/** Presses a button on the page of a half message, and confirms with its transaction's id. */
async function actOnHalf(page: Page, button: string) {
  const id = await stat(page, "Transaction id").innerText();
  await press(page, button);
  await dialog(page).getByLabel("Your name").fill("alice");
  await confirm(page, button, id);
}

test("parked transactions show their checks, and end by a verdict or by resumed checks", async ({ page, testbed }) => {
  const { cluster, shop } = testbed;
  await openOverview(page);
  await expect(attentionItem(page, "has parked")).toContainText("2 half messages");
  await follow(attentionItem(page, "has parked"), "Open the transactions");
  await expect(cells(row(page, "order-7"), "Checks used")).toHaveText("15 of 15");
  await inspect(page, "console-transactions");
  await follow(page, "order-7");
  await expect(row(panel(page, "Checks and responses"), "unknown").first()).toBeVisible();
  await inspect(page, "console-transaction");
  await actOnHalf(page, "Commit");
  await shop.printed(/^points handled order-7/);
  await expect(row(panel(page, "Audit"), "alice")).toHaveCount(2);

  // The fast checks of this broker would park the message again before a stalled producer responds.
  await cluster.admin("broker set transactionCheckInterval=30000");
  shop.write("repair");
  await shop.printed(/^the database is up/);
  await visit(page, "Overview");
  await follow(attentionItem(page, "has parked"), "Open the transactions");
  await follow(page, "order-8");
  await actOnHalf(page, "Resume the checks");
  await shop.printed(/^points handled order-8/);

  await visit(page, "Transactions");
  await follow(page, "order-9");
  await press(page, "Check now");
  await expect(stat(page, "State")).toHaveText("Committed");
  await shop.printed(/^points handled order-9/);
  const [health] = JSON.parse(await cluster.admin("broker health --json"));
  expect(health).toMatchObject({ pending_half_messages: 0, parked_half_messages: 0 });
  await visit(page, "Overview");
  await expect(attentionItem(page, "shipping is online")).toBeVisible();
  await expect(attentionItem(page, "has parked")).toHaveCount(0);
});

/** The broker removes no file by itself. With this retention at its start, it parks a half message without a producer at once. */
const SMALL_STORE = [
  ...FAST_CHECKS,
  "fileReservedTime=0",
  "mappedFileSizeCommitLog=2097152",
  "minFreeDiskBytes=4194304",
  "cleanResourceInterval=3600000",
];

/** The flags with which `unshare` may mount here. Containers often allow neither. */
async function mountingFlags() {
  for (const flags of ["--mount", "--mount --map-root-user"]) {
    const mayMount = await shell(`unshare ${flags} mount -t tmpfs probe /tmp`).then(
      () => true,
      () => false,
    );
    if (mayMount) return flags.split(" ");
  }
}

withCluster("a parked transaction that keeps a disk full is committed in the reserve", async ({ page, cluster }) => {
  const flags = await mountingFlags();
  withCluster.skip(!flags && !process.env.CI, "no right to mount a file system; run as root to test a full disk");
  const mount = 'mount -t tmpfs -o size=14m checkback-test "$0" && exec "$@"';
  await cluster.startCheckback(SMALL_STORE, (store) => ["unshare", ...(flags ?? []), "sh", "-c", mount, store]);
  await cluster.admin("topic create LOGS");
  await cluster.admin("topic route LOGS");
  // Its commit needs more room than a rejected line below, so it fits only into the reserve.
  const half = {
    body: randomBytes(50_000).toString("hex"),
    keys: ["order-1"],
    properties: { TRAN_MSG: "true", PGROUP: "gone" },
  };
  await page.request.post(`${cluster.console}api/topics/LOGS/send`, { data: half, failOnStatusCode: true });
  await expect.poll(() => cluster.admin("txn list --parked --json")).toContain("order-1");
  await cluster.admin("broker set fileReservedTime=72");
  // A client would compress a long body.
  const send = `message send LOGS line --queue 0 --property PAD=${"x".repeat(30_000)}`;
  const rejection = (count: number) =>
    shell(`mq admin ${send} --count ${count} -n ${cluster.nameServer}`).catch((error) => error.stderr);
  await expect.poll(() => rejection(1_000)).toMatch(/disk/);
  await expect.poll(() => rejection(1)).toMatch(/disk/);

  await page.goto(cluster.console);
  await follow(attentionItem(page, "has no room for another file"), "Open the broker");
  await expect(panel(page, "Store").getByRole("alert")).toContainText("lower the retention");
  await inspect(page, "console-full-disk");
  const change = async (name: "Retention" | "Reserve", value: string, shown: string) => {
    const button = `Change the ${name.toLowerCase()}`;
    await press(page, button);
    await dialog(page).getByLabel("Value").fill(value);
    await confirm(page, button, "broker-a");
    await expect(stat(page, name)).toHaveText(shown);
  };
  await change("Retention", "0", "0 h");
  await press(page, "Remove old files");
  await expect(stat(dialog(page), "May keep files")).toContainText("half messages: 1");
  await expect(stat(dialog(page), "Groups that may lose some")).toHaveText("none");
  await confirm(page, "Remove old files", "broker-a");
  await expect(outcome(page)).toContainText("No file was removed");

  await follow(page, "Open the parked transactions");
  await follow(page, "order-1");
  await actOnHalf(page, "Commit");

  await visit(page, "Overview");
  await follow(attentionItem(page, "The retention of broker-a is 0"), "Open the broker");
  await press(page, "Remove old files");
  await confirm(page, "Remove old files", "broker-a");
  await expect(stat(page, "Files")).toHaveText(/^[12] ×/);
  await change("Retention", "72", "72 h");
  await change("Reserve", "2097152", "2 MiB");

  await cluster.admin(send);
  expect(await cluster.setting("fileReservedTime")).toBe(72);
  await visit(page, "Overview");
  await expect(page.getByText("Nothing needs attention")).toBeVisible();
});

withCluster(
  "the overview leads to rows that wait in an outbox, and notices a missing relay",
  async ({ page, cluster }) => {
    await cluster.startCheckback([]);
    const relay = await cluster.startRelay();
    await relay.sql(
      `INSERT INTO checkback_outbox (topic, body_text, message_keys, producer_group, delay_ms) VALUES
      ('ORDER_PAID', '{}', 'order-7', 'default', NULL), ('ORDER_PAID', '{}', 'order-7', 'default', 45 * 86400000),
      ('ORDER_PAID', '{}', 'order-8', 'misspelt', NULL)`,
    );
    await page.goto(cluster.console);
    await page.getByLabel("Report what waits").selectOption("at once");
    await expect(attentionItem(page, "key order-7: ")).toContainText("transactionMaxDelaySec");
    await expect(attentionItem(page, "No relay serves the producer group misspelt")).toBeVisible();
    await inspect(page, "console-outbox-overview");
    await page.goto(`${cluster.console}explain?key=order-7`);
    await expect(page.getByText("row #2 of the outbox was rejected")).toBeVisible();
    await expect(page.getByText("mq outbox retry 2")).toBeVisible();
    await expect(panel(page, "Timeline")).not.toContainText("`");
    await inspect(page, "console-outbox-explain");

    await relay.stop();
    await expect(page.getByText("Not searched: the outbox of default")).toBeVisible();
    await visit(page, "Overview");
    await expect(attentionItem(page, "was last seen")).toContainText("mq admin relay forget default");
  },
);

withCluster("rejected rows are retried and discarded through their relay, and audited", async ({ page, cluster }) => {
  await cluster.startCheckback([]);
  const relay = await cluster.startRelay();
  await relay.sql(
    `INSERT INTO checkback_outbox (topic, body_text, message_keys, delay_ms) VALUES
    ('ORDER_PAID', '{}', 'order-7', 45 * 86400000), ('ORDER_PAID', '{}', '<b>order-8</b>', 45 * 86400000)`,
  );
  await page.goto(cluster.console);
  await follow(attentionItem(page, "key order-7: "), "Retry or discard it");
  const rejected = panel(page, "Rejected rows");
  await expect(row(rejected, "transactionMaxDelaySec")).toHaveCount(2);
  await inspect(page, "console-outboxes");

  await relay.sql("UPDATE checkback_outbox SET delay_ms = NULL WHERE seq = 1");
  await press(row(rejected, "order-7"), "Retry");
  await submit(page, "Retry", { "Your name": "alice" });
  await cluster.admin("message query ORDER_PAID order-7");
  await press(row(rejected, "<b>order-8</b>"), "Discard");
  await inspect(page, "console-outbox-discard");
  await confirm(page, "Discard", "2");
  await expect(rejected).toContainText("No relay reports a rejected row");
  await expect.poll(() => relay.sql("SELECT count(*) FROM checkback_outbox WHERE topic = 'ORDER_PAID'")).toBe("0\n");
  for (const action of ["retry outbox row 1", "discard outbox row 2"])
    await expect(row(panel(page, "Audit"), action).first()).toContainText(/alice.*done/);
});

withCluster("an explanation links to the rejected rows of its key", async ({ page, cluster }) => {
  await cluster.startCheckback([]);
  const relay = await cluster.startRelay();
  await relay.sql(
    `INSERT INTO checkback_outbox (topic, body_text, message_keys, delay_ms) VALUES
    ('ORDER_PAID', '{}', 'order-7', 45 * 86400000), ('ORDER_PAID', '{}', 'order-8', 45 * 86400000)`,
  );
  await page.goto(`${cluster.console}explain?key=order-8`);
  await follow(page, "Retry or discard rejected rows");
  await expect(page).toHaveURL(/outboxes\?key=order-8$/);
  await expect(row(panel(page, "Rejected rows"), "transactionMaxDelaySec")).toContainText("order-8");
});

withCluster("an explanation offers no retry for an outbox row that only waits", async ({ page, cluster }) => {
  await cluster.startCheckback([]);
  const relay = await cluster.startRelay();
  await relay.sql(
    `INSERT INTO checkback_outbox (topic, body_text, message_keys, producer_group) VALUES
    ('ORDER_PAID', '{}', 'order-8', 'misspelt')`,
  );
  const rejectedRows = page.waitForResponse(/api\/outboxes\/rejected/);
  await page.goto(`${cluster.console}explain?key=order-8`);
  await rejectedRows;
  await expect(panel(page, "Timeline")).toContainText("committed in the outbox");
  await expect(page.getByRole("link", { name: "Retry or discard rejected rows" })).toHaveCount(0);
});
