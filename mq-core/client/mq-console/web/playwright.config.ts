import { BROWSER_TESTS } from "@checkback/ui/testing";

export default {
  ...BROWSER_TESTS,
  outputDir: "../../../../target/console-tests",
  // Each of the three long files has a worker, and they take about equally long.
  workers: 3,
  // Tests that share a console share a tab, which keeps its compiled scripts. Playwright empties its storage between them.
  use: { ...BROWSER_TESTS.use, reuseContext: true },
};
