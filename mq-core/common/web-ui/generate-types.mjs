// Writes the TypeScript types of each OpenAPI document that an argument names, below the working directory.
import { mkdir, writeFile } from "node:fs/promises";
import { basename } from "node:path";
import { pathToFileURL } from "node:url";
import openapiTS, { astToString } from "openapi-typescript";

const generated = "src/api/generated";

await mkdir(generated, { recursive: true });
for (const document of process.argv.slice(2)) {
  const types = await openapiTS(pathToFileURL(document), { defaultNonNullable: false });
  await writeFile(`${generated}/${basename(document, ".json")}.ts`, astToString(types));
}
