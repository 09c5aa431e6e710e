import { usePreference, useText } from "@checkback/ui";
import { useSession } from "../api/client";
import { Field } from "./fields";

/** The name that the audit gets with a change. The browser remembers it. */
export const useOperator = () => usePreference("operator", "");

export function OperatorField() {
  const t = useText();
  const [name, setName] = useOperator();
  // The broker writes the name of a user into the audit by itself.
  if (useSession()?.user) return null;
  return <Field label={t("Your name, for the audit", "你的名字（写入审计日志）")} value={name} onChange={setName} />;
}
