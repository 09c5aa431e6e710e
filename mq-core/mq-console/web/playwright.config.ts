import { BROWSER_TESTS } from "@checkback/ui/testing";

export default { ...BROWSER_TESTS, outputDir: "../../../target/console-tests" };
