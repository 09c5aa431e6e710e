// Saves dead letters as a JSON file. That changes nothing, so a console that only reads offers it too.
import { Action, body, useText } from "@checkback/ui";
import { type Api, api } from "../../api/client";

type DeadLetter = Api["DeadLetter"];

export function Export({ group, letters }: { group: string; letters: DeadLetter[] }) {
  const t = useText();
  const act = async () => {
    const records = [];
    // One request at a time spares the brokers.
    for (const letter of letters) records.push(await record(letter));
    download(`dead-letters-${group}.json`, JSON.stringify(records, null, 2));
  };
  return (
    <Action disabled={letters.length === 0} act={act}>
      {t("Export as JSON", "导出为 JSON")}
    </Action>
  );
}

/** A list has only the beginning of each body, and no properties. */
async function record({ message: { preview: _, ...message }, ...letter }: DeadLetter) {
  const path = { offsetId: message.offsetId };
  const details = await body(api.GET("/api/messages/{offsetId}", { params: { path } }));
  return { ...message, ...letter, properties: details.properties, isCut: details.isCut, body: details.body };
}

function download(name: string, json: string) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([json], { type: "application/json" }));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}
