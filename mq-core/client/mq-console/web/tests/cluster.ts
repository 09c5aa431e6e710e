// Starts what the tests look at: `mq up`, or Apache's broker with `mq console`, and the services of `mq-lab console-fixture`.
import { exec, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { test as base, inspector } from "@checkback/ui/testing";
import { expect } from "@playwright/test";

const PROGRAMS = resolve(process.env.BUILT_PROGRAMS ?? "../../../../target/debug");
/** `make -C txn/clients/python example` writes it. */
const PYTHON_EXAMPLE = resolve("../../../../target/contract-python/example");
const env = { ...process.env, PATH: `${PROGRAMS}:${process.env.PATH}`, COLUMNS: "400" };
/** A JVM starts slowly on a busy machine. */
const START_MS = 240_000;

const SETTINGS = ["brokerName=broker-a", "mappedFileSizeCommitLog=16777216", "traceTopicEnable=true"];
/** The broker uses up the 15 checks of a half message within seconds. */
export const FAST_CHECKS = ["transactionTimeOut=100", "transactionCheckInterval=100"];

/** Runs a shell command, and returns its output. It fails if the command fails. */
export const shell = async (command: string) => (await promisify(exec)(command, { env })).stdout;

/** Runs a command until it succeeds, because `mq admin` times out when a broker stalls for a few seconds. */
async function succeed(command: string) {
  let output = "";
  await expect(async () => {
    output = await shell(command);
  }).toPass({ timeout: 90_000 });
  return output;
}

/** Starts a program that ends with the test's process at the latest. `wrapper` is a command that runs it. */
function start(words: string[], wrapper: string[] = []) {
  const [program = "", ...rest] = [...wrapper, "setpriv", "--pdeathsig", "TERM", ...words];
  const child = spawn(program, rest, { env });
  const ended = once(child, "exit");
  const lines: string[] = [];
  let log = "";
  createInterface(child.stdout).on("line", (line) => lines.push(line));
  child.stderr.on("data", (text) => {
    log += text;
  });
  return {
    lines,
    write: (line: string) => child.stdin.write(`${line}\n`),
    /** Waits for a line of its output, and returns the pattern's first group. */
    async printed(pattern: RegExp) {
      const found = () => lines.map((line) => pattern.exec(line)).find(Boolean);
      const isOver = () => Boolean(found()) || child.exitCode !== null || child.signalCode !== null;
      await expect
        .poll(isOver, { intervals: [50], timeout: START_MS, message: `${words[0]} prints ${pattern}` })
        .toBe(true);
      expect(found(), `${words.join(" ")} has ended:\n${log}`).toBeTruthy();
      return found()?.[1] ?? "";
    },
    async stop() {
      // `mq-lab console-fixture` ends with its input, and takes Apache's broker with it.
      if (words[0] === "mq-lab") child.stdin.end();
      else child.kill();
      await ended;
    },
  };
}

/** The programs and the directory of one cluster. */
export class Cluster {
  private readonly programs: ReturnType<typeof start>[] = [];
  nameServer = "";
  console = "";

  private constructor(private readonly directory: string) {}

  static async during(work: (cluster: Cluster) => Promise<void>) {
    const cluster = new Cluster(await mkdtemp(`${tmpdir()}/console-`));
    try {
      await work(cluster);
    } finally {
      for (const program of cluster.programs.toReversed()) await program.stop();
      await rm(cluster.directory, { recursive: true });
    }
  }

  private start(words: string[], wrapper?: string[]) {
    const program = start(words, wrapper);
    this.programs.push(program);
    return program;
  }

  /** `wrap` returns a command that prepares the store's directory, and then runs its arguments. A Super user turns authentication on. */
  async startCheckback(
    settings: string[],
    wrap?: (store: string) => string[],
    superUser?: { name: string; secret: string },
  ) {
    const store = `${this.directory}/store`;
    const file = `${this.directory}/broker.conf`;
    await mkdir(store);
    await writeFile(file, [...SETTINGS, ...settings].join("\n"));
    if (superUser) {
      const secretFile = `${this.directory}/secret`;
      await writeFile(secretFile, superUser.secret, { mode: 0o600 });
      const add = `mq user add ${superUser.name} --super --secret-file ${secretFile} --store ${store}`;
      // Saved credentials must not reach the home directory.
      await shell(`XDG_CONFIG_HOME=${this.directory} ${add}`);
    }
    const ports = ["--port", "0", "--namesrv-port", "0", "--console-port", "0"];
    const mq = this.start(["mq", "up", "--config", file, "--store", store, ...ports], wrap?.(store));
    this.nameServer = await mq.printed(/^name server\s+(\S+)/);
    this.console = await mq.printed(/^console\s+(\S+)/);
    await mq.printed(/^ready/);
  }

  async startApache() {
    const apache = this.start(["mq-lab", "console-fixture", "apache", this.directory, SETTINGS.join("\n")]);
    this.nameServer = await apache.printed(/^name server (\S+)/);
    this.console = await this.startConsole();
  }

  startConsole(...flags: string[]) {
    return this.start(["mq", "console", "-n", this.nameServer, "--port", "0", ...flags]).printed(/^console\s+(\S+)/);
  }

  /** Starts a relay for a new SQLite database. `sql` runs a statement there. */
  async startRelay() {
    const file = `${this.directory}/shop.db`;
    await shell(`mq outbox schema sqlite | sqlite3 ${file}`);
    const { stop } = this.start(["mq", "relay", "-n", this.nameServer, "--database", `sqlite://${file}`]);
    return { stop, sql: (statement: string) => succeed(`sqlite3 -cmd '.timeout 10000' ${file} "${statement}"`) };
  }

  /** Starts the group `loyalty` on `ORDER_EVENTS`, with its inbox in the relay's database. */
  async startPythonConsumer() {
    const database = `sqlite:///${this.directory}/shop.db`;
    await this.start([PYTHON_EXAMPLE, "--database", database, "--broker", this.nameServer]).printed(/^ready/);
  }

  /** Starts a name server, a broker and a console as three programs, and returns the broker. */
  async startApart() {
    this.nameServer = await this.start(["mq", "namesrv", "--port", "0"]).printed(/^name server\s+(\S+)/);
    const flags = ["--store", `${this.directory}/store`, "--port", "0", ...SETTINGS.flatMap((line) => ["--set", line])];
    const broker = this.start(["mq", "broker", "-n", this.nameServer, ...flags]);
    await broker.printed(/^ready/);
    this.console = await this.startConsole();
    return broker;
  }

  /** Returns once `shipping` is stuck, and `points` has handled the payments that were committed. */
  async startShop() {
    const shop = this.start(["mq-lab", "console-fixture", "shop", this.nameServer]);
    for (const line of [/^ready/, /^shipping handled parcel-2/]) await shop.printed(line);
    for (const order of [1, 2, 3, 4]) await shop.printed(new RegExp(`^points handled order-${order}`));
    return shop;
  }

  /** Asks the broker without the console. */
  admin(words: string) {
    return succeed(`mq admin ${words} -n ${this.nameServer}`);
  }

  async setting(key: string) {
    const rows: { key: string; value: unknown }[] = JSON.parse(await this.admin("broker config --json"));
    return rows.find((row) => row.key === key)?.value;
  }
}

export interface Testbed {
  cluster: Cluster;
  shop: ReturnType<typeof start>;
}

/** Gives each test an empty cluster, which it starts itself. */
export const withCluster = base.extend<{ cluster: Cluster }>({
  // biome-ignore lint/correctness/noEmptyPattern: Playwright reads from this pattern which fixtures are needed.
  cluster: ({}, use) => Cluster.during(use),
});

/** Gives each test an `mq up` with the shop. */
export const onOwnCheckback = withCluster.extend<{ testbed: Testbed }>({
  async testbed({ cluster }, use) {
    await cluster.startCheckback(FAST_CHECKS);
    await use({ cluster, shop: await cluster.startShop() });
  },
  baseURL: ({ testbed }, use) => use(testbed.cluster.console),
});

/** The tests of a worker share one broker with the shop. */
const sharing = (startBroker: (cluster: Cluster) => Promise<void>) =>
  base.extend<object, { testbed: Testbed }>({
    testbed: [
      // biome-ignore lint/correctness/noEmptyPattern: Playwright reads from this pattern which fixtures are needed.
      ({}, use) =>
        Cluster.during(async (cluster) => {
          await startBroker(cluster);
          await use({ cluster, shop: await cluster.startShop() });
        }),
      { scope: "worker" },
    ],
    baseURL: ({ testbed }, use) => use(testbed.cluster.console),
  });

export const onCheckback = sharing((cluster) => cluster.startCheckback(FAST_CHECKS));
export const onApache = sharing((cluster) => cluster.startApache());

/** For a cluster that is stopped or needs a login, where the commands of a page cannot work. */
export const inspectLooks = inspector(async () => {});

export const inspect = inspector(async (command) => {
  expect(command).toMatch(/^mq (admin|explain) /);
  await succeed(command);
});
