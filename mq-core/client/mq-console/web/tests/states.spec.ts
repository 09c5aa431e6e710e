// Each page says what is true of a consumer, a setting, a broker and a group.
import { cells, panel, press, row, stat } from "@checkback/ui/testing";
import { expect } from "@playwright/test";
import { inspect, inspectLooks, withCluster as test } from "./cluster";
import { confirm, dialog, visit } from "./console";

test("a Python consumer is online, and the preview of a reset finds its inbox", async ({ page, cluster }) => {
  await cluster.startCheckback([]);
  await cluster.admin("topic create ORDER_EVENTS");
  const relay = await cluster.startRelay();
  await cluster.startPythonConsumer();
  await cluster.admin("message send ORDER_EVENTS placed --count 3");
  await expect.poll(() => relay.sql("SELECT count(*) >= 3 FROM checkback_inbox")).toBe("1\n");
  await expect.poll(() => cluster.admin("relay list")).toContain("shop.db");
  await page.goto(`${cluster.console}groups/loyalty`);
  await expect(cells(panel(page, "Members"), "Client")).toContainText(/Online.*Last heartbeat/);
  await expect(stat(page, "Lag")).toHaveText("0");
  await inspect(page, "console-python");
  await press(page, "Reset offsets");
  await expect(dialog(page).getByRole("note")).toContainText("inbox will skip 3 of the 3 messages");
  await inspect(page, "console-python-reset");
});

test("controller mode cannot be saved", async ({ page, cluster }) => {
  await cluster.startCheckback([]);
  await page.goto(`${cluster.console}brokers/broker-a?tab=settings&search=enableControllerMode`);
  await expect(page.getByRole("row", { name: /^enableControllerMode/ })).toContainText("Only in the file");
  const data = { key: "enableControllerMode", value: "true", confirm: "broker-a" };
  const response = await page.request.post(`${cluster.console}api/brokers/broker-a/settings`, { data });
  expect(await response.text()).toContain("can only be set in broker.conf");
});

test("the lists show a paused group, a setting that waits, and a stopped broker", async ({ page, cluster }) => {
  const broker = await cluster.startApart();
  await cluster.admin("group create packers");
  await cluster.admin("group pause packers");
  await page.goto(`${cluster.console}groups`);
  await expect(row(page, "packers")).toContainText("Paused");
  await inspect(page, "console-paused");

  await page.goto(`${cluster.console}brokers/broker-a?tab=settings&search=recallMessageEnable`);
  const setting = page.getByRole("row", { name: /^recallMessageEnable/ });
  await press(setting, "Change");
  await dialog(page).getByLabel("Value").fill("true");
  await confirm(page, "Change", "broker-a");
  await expect(cells(setting, "Value")).toContainText(/true.*Needs a restart.*until then false/);
  await inspect(page, "console-pending-setting");
  await visit(page, "Brokers");
  await expect(row(page, "broker-a")).toContainText("Needs a restart");
  await inspect(page, "console-pending-broker");

  await broker.stop();
  await expect(row(page, "broker-a")).toContainText(/Offline.*Last seen/);
  await inspectLooks(page, "console-stopped-broker");
});
