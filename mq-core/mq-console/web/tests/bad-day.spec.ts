// Each trouble is real. The operator begins at the overview and uses only the console; `mq admin` then asks the broker.
import { cells, figure, follow, panel, press, row } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, shell, onCheckback as test, withCluster } from "./cluster";
import { confirm, dialog, openOverview, submit, trouble, visit } from "./console";

test("a consumer that is stuck on one message goes on once that message is skipped", async ({ page, scene }) => {
  const { cluster, shop } = scene;
  await openOverview(page);
  await expect(trouble(page, "shipping is online")).toContainText("Its lag is 10");
  await expect(trouble(page, "billing has given up")).toContainText("2 messages");
  await expect(trouble(page, "has parked")).toContainText("2 half messages");
  await inspect(page, "console-overview");
  await follow(trouble(page, "shipping is online"), "Open the group");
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
  await expect(trouble(page, "billing has given up")).toBeVisible();
  await expect(trouble(page, "shipping")).toHaveCount(0);
});

test("poisoned messages show their error, and are handled once its cause is mended", async ({ page, scene }) => {
  const { cluster, shop } = scene;
  await openOverview(page);
  await follow(trouble(page, "billing has given up"), "Open the dead letters");
  await expect(row(page, "PRICES has no price for lamp")).toHaveCount(2);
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
  await expect(trouble(page, "shipping is online")).toBeVisible();
  await expect(trouble(page, "billing")).toHaveCount(0);
});

test("parked transactions show their checks, and end by a verdict or by resumed checks", async ({ page, scene }) => {
  const { cluster, shop } = scene;
  const confirmWithId = async (button: string) => {
    const id = await page.locator('dt:text-is("Transaction id") + dd').innerText();
    await press(page, button);
    await dialog(page).getByLabel("Your name").fill("alice");
    await confirm(page, button, id);
  };
  await openOverview(page);
  await expect(trouble(page, "has parked")).toContainText("2 half messages");
  await follow(trouble(page, "has parked"), "Open the transactions");
  await expect(cells(row(page, "order-7"), "Checks used")).toHaveText("15 of 15");
  await inspect(page, "console-transactions");
  await follow(page, "order-7");
  await expect(row(panel(page, "Checks and answers"), "unknown").first()).toBeVisible();
  await inspect(page, "console-transaction");
  await confirmWithId("Commit");
  await shop.printed(/^points handled order-7/);
  await expect(row(panel(page, "Audit"), "alice")).toHaveCount(2);

  // The hasty checks of this broker would park the message again before a stalled producer answers.
  await cluster.admin("broker set transactionCheckInterval=30000");
  shop.write("repair");
  await shop.printed(/^the database is up/);
  await visit(page, "Overview");
  await follow(trouble(page, "has parked"), "Open the transactions");
  await follow(page, "order-8");
  await confirmWithId("Resume the checks");
  await shop.printed(/^points handled order-8/);

  await visit(page, "Transactions");
  await follow(page, "order-9");
  await press(page, "Check now");
  await expect(figure(page, "State")).toHaveText("Committed");
  await shop.printed(/^points handled order-9/);
  const [health] = JSON.parse(await cluster.admin("broker health --output json"));
  expect(health).toMatchObject({ pending_halves: 0, parked_halves: 0 });
  await visit(page, "Overview");
  await expect(trouble(page, "shipping is online")).toBeVisible();
  await expect(trouble(page, "has parked")).toHaveCount(0);
});

/** The broker removes no file by itself. */
const SMALL_STORE = [
  "mappedFileSizeCommitLog=2097152",
  "minFreeDiskBytes=4194304",
  "cleanFileForciblyEnable=false",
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

withCluster("a broker with a full disk takes messages again once old files are removed", async ({ page, cluster }) => {
  const flags = await mountingFlags();
  withCluster.skip(!flags && !process.env.CI, "no right to mount a file system; run as root to test a full disk");
  const mount = 'mount -t tmpfs -o size=24m checkback-test "$0" && exec "$@"';
  await cluster.startCheckback(SMALL_STORE, (store) => ["unshare", ...(flags ?? []), "sh", "-c", mount, store]);
  await cluster.admin("topic create LOGS");
  // A client would compress a long body.
  const send = `message send LOGS line --queue 0 --property PAD=${"x".repeat(30_000)}`;
  const refusal = (count: number) =>
    shell(`mq admin ${send} --count ${count} -n ${cluster.nameServer}`).catch((error) => error.stderr);
  await expect.poll(() => refusal(1_000)).toMatch(/disk/);
  await expect.poll(() => refusal(1)).toMatch(/disk/);

  await page.goto(cluster.console);
  await follow(trouble(page, "has no room for another file"), "Open the broker");
  await expect(page.getByRole("alert")).toContainText("lower the retention");
  await inspect(page, "console-full-disk");
  const retain = async (hours: string) => {
    await press(page, "Change the retention");
    await dialog(page).getByLabel("Value").fill(hours);
    await confirm(page, "Change the retention", "broker-a");
    await expect(figure(page, "Retention")).toHaveText(`${hours} h`);
  };
  await retain("0");
  await press(page, "Remove old files");
  await confirm(page, "Remove old files", "broker-a");
  await retain("72");

  await cluster.admin(send);
  expect(await cluster.admin("broker config")).toMatch(/fileReservedTime\s+72\b/);
  await visit(page, "Overview");
  await expect(page.getByText("Nothing needs attention")).toBeVisible();
});
