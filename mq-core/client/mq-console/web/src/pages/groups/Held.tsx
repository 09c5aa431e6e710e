// The messages that a group holds beyond the retention, and the commands that release them.
import { Panel, Rows, useText } from "@checkback/ui";
import type { Api } from "../../api/client";
import { bytes, count, Name } from "../../ui/format";

export function Held({ of }: { of: Api["HeldTopic"][] }) {
  const t = useText();
  if (of.length === 0) return null;
  return (
    <Panel title={t("Held beyond the retention", "超期保留的消息")}>
      <p>
        {t(
          "The brokers keep these messages until the group has consumed them, or you have resent or dismissed the dead letters. Meanwhile they may fill the disk.",
          "在消费组消费完这些消息，或你重发、忽略其中的死信之前，Broker 会一直保留它们。在此期间磁盘可能被占满。",
        )}
      </p>
      <Rows
        rows={of}
        id={({ topic }) => topic}
        columns={[
          [
            t("Topic", "主题"),
            ({ topic, isAbandoned }) => (
              <>
                <Name of="topics" is={topic} />
                {isAbandoned && <small>{t("No member subscribes to it.", "没有成员订阅该主题。")}</small>}
              </>
            ),
          ],
          [t("Messages", "消息数"), ({ messages }) => count(messages), "right"],
          [t("Size", "大小"), (held) => bytes(held.bytes), "right"],
          [t("To give them up", "放弃这些消息"), ({ release }) => <code>{release}</code>],
        ]}
      />
    </Panel>
  );
}
