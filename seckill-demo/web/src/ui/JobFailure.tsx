import { useText } from "@checkback/ui";
import { Alert } from "antd";

export function JobFailure({ error }: { error?: string | null }) {
  const t = useText();
  return (
    error && (
      <Alert
        showIcon
        type="error"
        title={t("The run did not finish.", "运行未完成。")}
        description={<span lang="en">{error}</span>}
      />
    )
  );
}
