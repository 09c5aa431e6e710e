import type { BuildEnvironmentOptions } from "vite";

export const BUILD: BuildEnvironmentOptions = {
  outDir: "built/pages",
  // Tests limit the compressed sizes instead.
  chunkSizeWarningLimit: 1_000,
  reportCompressedSize: false,
  // antd marks its modules with "use client", which matters only to servers that render React.
  rolldownOptions: { checks: { moduleLevelDirective: false } },
};
