import { readdir, readFile, rm, writeFile } from "node:fs/promises";
import { gzipSync } from "node:zlib";
import { defineConfig, type Plugin } from "vite";
import { BUILD } from "../../../common/web-ui/vite.ts";

/** Replaces each script and style sheet with its gzip file. `mq` carries and serves them in that form. */
const compressed: Plugin = {
  name: "compressed",
  async writeBundle({ dir }) {
    for (const name of await readdir(`${dir}/assets`)) {
      if (!/\.(js|css)$/.test(name)) continue;
      const file = `${dir}/assets/${name}`;
      await writeFile(`${file}.gz`, gzipSync(await readFile(file), { level: 9 }));
      await rm(file);
    }
  },
};

export default defineConfig({
  build: BUILD,
  plugins: [compressed],
  // `npm run dev` shows changed pages at once, with the responses of a running `mq up`.
  server: { proxy: { "/api/": { target: process.env.CONSOLE_URL ?? "http://127.0.0.1:9886" } } },
});
