import { execSync } from "node:child_process";
import type { PlaywrightTestConfig } from "@playwright/test";

export const BROWSER_TESTS: PlaywrightTestConfig = {
  testDir: "tests",
  reporter: "list",
  forbidOnly: true,
  // Each worker has servers of its own, so that one can wait for a checkback while the other computes.
  workers: 2,
  // These are the limits of failing tests. Passing tests never wait this long.
  timeout: 300_000,
  expect: { timeout: 90_000 },
  use: {
    actionTimeout: 90_000,
    viewport: { width: 1440, height: 900 },
    locale: "en",
    screenshot: "only-on-failure",
    permissions: ["clipboard-read", "clipboard-write"],
    contextOptions: { reducedMotion: "reduce" },
    launchOptions: {
      // The headless shell is Chromium without its windows, and needs about half the processor time.
      executablePath:
        process.env.CHROMIUM ?? execSync("command -v chromium-headless-shell || command -v chromium").toString().trim(),
      // A page of a test does not live long enough to gain from the optimising compilers.
      args: ["--disable-gpu", "--js-flags=--no-opt --no-maglev --min-semi-space-size=32 --single-threaded-gc"],
    },
  },
};
