import { defineConfig } from "vite";
import { BUILD } from "../../mq-core/common/web-ui/vite.ts";

export default defineConfig({
  build: BUILD,
  // `npm run dev` shows changed pages at once, with the services of a running `make demo`.
  server: { proxy: { "^/(?!$|@|src/|assets/|node_modules/)": process.env.SHOP_URL ?? "http://127.0.0.1:8080" } },
});
