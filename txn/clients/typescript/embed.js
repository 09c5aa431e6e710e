// The first step of each build. It embeds the repository's SQL and .proto files, so the package has no copy that could go stale,
// and reads no file at run time, which a bundler would break.

import { copyFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";

const root = new URL("../../../", import.meta.url);
const read = (path) => readFileSync(new URL(path, root), "utf8");
const readAll = (directory) =>
  readdirSync(new URL(directory, root))
    .sort()
    .map((name) => read(`${directory}/${name}`));
const byDialect = (value) => ({ postgres: value("postgres"), mysql: value("mysql"), sqlite: value("sqlite") });
const constant = (name, type, value) => `export const ${name}: ${type} = ${JSON.stringify(value)};\n`;

const dialect = '"postgres" | "mysql" | "sqlite"';
const files = {
  "files.ts": [
    constant("version", "string", JSON.parse(read("txn/clients/typescript/package.json")).version),
    constant(
      "statementFiles",
      `Record<${dialect}, string>`,
      byDialect((name) => read(`txn/txn-sdk/statements/${name}.sql`)),
    ),
    constant("protoFiles", "string[]", readAll("mq-core/common/mq-grpc-api/proto/apache/rocketmq/v2")),
  ],
  "migrations.ts": [
    constant(
      "migrations",
      `Record<${dialect}, string[]>`,
      byDialect((name) => readAll(`txn/txn-sdk/migrations/${name}`)),
    ),
  ],
};

for (const directory of ["dist", "src/generated"]) {
  rmSync(directory, { recursive: true, force: true });
  mkdirSync(directory);
}
for (const [name, lines] of Object.entries(files)) writeFileSync(`src/generated/${name}`, lines.join(""));
copyFileSync(new URL("LICENSE", root), "dist/LICENSE");
