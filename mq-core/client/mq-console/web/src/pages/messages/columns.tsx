// How a list shows a message.
import { type Column, useText } from "@checkback/ui";
import { Link } from "wouter";
import type { Api } from "../../api/client";
import { address } from "../../ui/address";
import { bytes, Time, text } from "../../ui/format";

export function useMessageColumns(): Column<Api["Message"]>[] {
  const t = useText();
  return [
    [t("Message", "消息"), (message) => <MessageLink to={message} />],
    [t("Tag", "Tag"), ({ tags }) => text(tags)],
    [t("Body", "消息体"), ({ preview }) => <code className="preview">{preview}</code>],
    [t("Size", "大小"), ({ bodyBytes }) => <span className="unbroken">{bytes(bodyBytes)}</span>, "right"],
    [
      t("Stored", "存储时间"),
      ({ storedAt, queue, offset }) => (
        <>
          <Time at={storedAt} />
          <small>{t(`queue ${queue}, offset ${offset}`, `队列 ${queue}，位点 ${offset}`)}</small>
        </>
      ),
      "right",
    ],
  ];
}

/** Operators know a message by its keys. Without keys the link has its id. */
export function MessageLink({ to }: { to: Pick<Api["Message"], "id" | "offsetId" | "keys"> }) {
  return (
    <Link href={address(["messages", to.offsetId])} className="name" title={to.id}>
      {to.keys || <code>{to.id}</code>}
    </Link>
  );
}
