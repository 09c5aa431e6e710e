// Describes each problem in a sentence, and links to the page that fixes it.
import { Pill, type Text, useText } from "@checkback/ui";
import { Link } from "wouter";
import type { Api } from "../../api/client";
import { address } from "../../ui/address";
import { age, bytes, count, English } from "../../ui/format";

type Attention = Api["AttentionItem"];

interface AttentionText {
  label: Text;
  sentence: Text;
  link?: [address: string, name: Text];
}

function describe(item: Attention, now: number): AttentionText {
  const broker = item.broker ?? "";
  const group = item.group ?? "";
  const n = count(item.count);
  const some = (noun: string) => `${n} ${noun}${item.count === 1 ? "" : "s"}`;
  const waited = age(item.since, now);
  const toBroker: AttentionText["link"] = [
    address(broker ? ["brokers", broker] : ["brokers"]),
    ["Open the broker", "查看 Broker"],
  ];
  const toGroup: AttentionText["link"] = [address(["groups", group]), ["Open the group", "查看消费组"]];
  const toTransactions = (state: string): AttentionText["link"] => [
    address(["transactions"], { broker, state }),
    ["Open the transactions", "查看事务"],
  ];
  const topics = item.topics.join(", ");
  const database = item.database ?? "";
  const toKey: AttentionText["link"] = item.key
    ? [address(["explain"], { key: item.key }), ["Explain it", "诊断"]]
    : undefined;
  const all: Record<Attention["kind"], [Text, Text, AttentionText["link"]?]> = {
    brokerDown: [
      ["Broker down", "Broker 宕机"],
      broker
        ? [`A node of ${broker} does not respond.`, `${broker} 的一个节点没有响应。`]
        : ["No broker is there.", "没有可用的 Broker。"],
      ["/brokers", ["Open the brokers", "查看 Broker"]],
    ],
    noMaster: [
      ["No master", "没有主节点"],
      [`${broker} has no master, so it takes no messages.`, `${broker} 没有主节点，无法接收消息。`],
      toBroker,
    ],
    diskFull: [
      ["Disk full", "磁盘已满"],
      [
        `${broker} has no room for another file beside minFreeDiskBytes and its reserve for acknowledgements. Its disk is ${n} % full.`,
        `扣除 minFreeDiskBytes 和为消费确认预留的空间后，${broker} 已没有空间创建新文件，磁盘已用 ${n}%。`,
      ],
      toBroker,
    ],
    diskFilling: [
      ["Disk filling", "磁盘将满"],
      [`The disk of ${broker} is ${n} % full.`, `${broker} 的磁盘已用 ${n}%。`],
      toBroker,
    ],
    archiveConflict: [
      ["Archive conflict", "归档冲突"],
      [
        `The bucket of ${broker} conflicts with its log, so nothing is archived and no local file is removed.`,
        `${broker} 的存储桶与日志冲突，因此不会归档，也不会删除本地文件。`,
      ],
      toBroker,
    ],
    archiveDamaged: [
      ["Archive damaged", "归档损坏"],
      [
        `${broker} has found a missing or damaged object in ${some("read")} of its archive. Run mq tier verify.`,
        `${broker} 有 ${n} 次读取归档时发现对象缺失或损坏。请运行 mq tier verify。`,
      ],
      toBroker,
    ],
    archiveBehind: [
      ["Upload late", "归档落后"],
      [
        `The archive of ${broker} lacks ${bytes(item.count)}, and its upload is ${waited} behind.`,
        `${broker} 有 ${bytes(item.count)} 尚未归档，上传已落后 ${waited}。`,
      ],
      toBroker,
    ],
    noRetention: [
      ["No retention", "不保留消息"],
      [
        `The retention of ${broker} is 0, so it may remove any full file. Messages that no group keeps are then lost, even unread ones. Raise fileReservedTime.`,
        `${broker} 的保留时间为 0，任何写满的文件都可能被删除。没有消费组保留的消息将会丢失，即使尚未被消费。请调高 fileReservedTime。`,
      ],
      toBroker,
    ],
    replicaBehind: [
      ["Replica behind", "副本落后"],
      item.count
        ? [`A replica of ${broker} lacks ${bytes(item.count)}.`, `${broker} 的一个副本落后 ${bytes(item.count)}。`]
        : [`A replica of ${broker} is not in sync.`, `${broker} 的一个副本未同步。`],
      toBroker,
    ],
    brokerWarning: [
      ["Warning", "警告"],
      broker
        ? [`${broker} reports a problem:`, `${broker} 报告了问题：`]
        : ["This list may be incomplete:", "此列表可能不完整："],
      toBroker,
    ],
    timersLate: [
      ["Timers late", "定时延误"],
      [`${broker} delivers its timers ${n} s late.`, `${broker} 的定时消息延误 ${n} 秒。`],
      [address(["timers"], { broker }), ["Open the timers", "查看定时消息"]],
    ],
    parked: [
      ["Parked", "事务挂起"],
      [
        `${broker} has parked ${some("half message")} without a verdict, for an operator to decide.`,
        `${broker} 已挂起 ${n} 条没有结果的半消息，等待人工处理。`,
      ],
      toTransactions("parked"),
    ],
    pendingLong: [
      ["No verdict", "事务未决"],
      [`A half message of ${group} has had no verdict for ${waited}.`, `${group} 的一条半消息已 ${waited} 没有结果。`],
      toTransactions("pending"),
    ],
    relayMissing: [
      ["No relay", "投递进程缺失"],
      [
        `The relay of ${group} for the database ${database} was last seen ${waited} ago, so its rows wait. Start it. If the database is retired, run:`,
        `${group} 在数据库 ${database} 上的投递进程已 ${waited} 未出现，发件箱中的行无法发布。请启动它；若该数据库已停用，请运行：`,
      ],
    ],
    relayFailing: [
      ["Relay failing", "投递进程故障"],
      database
        ? [
            `A relay of ${group} cannot use the database ${database}.`,
            `${group} 的一个投递进程无法使用数据库 ${database}。`,
          ]
        : [`A relay of ${group} does not respond.`, `${group} 的一个投递进程没有响应。`],
    ],
    rivalRelays: [
      ["Two leaders", "多个主投递进程"],
      [
        `Several relays of ${group} lead the database ${database}, so one of them has a copy. Stop it, or run mq outbox new-identity on the copy.`,
        `${group} 有多个投递进程同时主导数据库 ${database}，其中一个连接的是副本。请停止它，或在副本上运行 mq outbox new-identity。`,
      ],
    ],
    rowRejected: [
      ["Row rejected", "发件箱行被拒绝"],
      [
        `A row in the outbox of the database ${database} was rejected, and waits for an operator. Group ${group} has ${some("rejected row")} there.`,
        `数据库 ${database} 的发件箱中有一行被拒绝，等待人工处理。${group} 在其中共有 ${n} 行被拒绝。`,
      ],
      ["/outboxes", ["Retry or discard it", "重试或丢弃"]],
    ],
    groupUnserved: [
      ["No relay", "投递进程缺失"],
      [
        `No relay serves the producer group ${group}, which has ${some("row")} in the outbox of the database ${database}.`,
        `没有投递进程负责生产者组 ${group}，它在数据库 ${database} 的发件箱中有 ${n} 行。`,
      ],
      toKey,
    ],
    rowWaiting: [
      ["Row waiting", "发件箱积压"],
      [
        `Group ${group} has ${some("unpublished row")} in the outbox of the database ${database}. The oldest has waited ${waited}.`,
        `${group} 在数据库 ${database} 的发件箱中有 ${n} 行尚未发布，最早的已等待 ${waited}。`,
      ],
      toKey,
    ],
    deadLetters: [
      ["Dead letters", "死信"],
      [`Group ${group} has ${some("message")} in its dead-letter queue.`, `${group} 有 ${n} 条死信等待处理。`],
      [address(["dead-letters", group]), ["Open the dead letters", "查看死信"]],
    ],
    messagesHeld: [
      ["Messages held", "消息超期保留"],
      [
        `Group ${group} holds ${bytes(item.count)} of ${topics} beyond the retention. Let it catch up, and resend or dismiss its dead letters. To give the messages up, run:`,
        `${group} 使 ${topics} 中的 ${bytes(item.count)} 消息超期保留。请尽快消费，并重发或忽略其死信。如需放弃这些消息，请运行：`,
      ],
      toGroup,
    ],
    topicAbandoned: [
      ["Messages held", "消息超期保留"],
      [
        `Group ${group} is online but does not read ${topics}, and holds ${bytes(item.count)} of it beyond the retention. If it no longer needs that topic, run:`,
        `${group} 在线但没有消费 ${topics}，使其中的 ${bytes(item.count)} 消息超期保留。如果不再需要该主题，请运行：`,
      ],
      toGroup,
    ],
    expiring: [
      ["Expiring", "即将过期"],
      [
        `Group ${group} has ${some("unread message")} that will be deleted soon, because the group keeps none, or the topic has its own retention or is a lite topic. Let it catch up, or raise the retention.`,
        `${group} 有 ${n} 条未消费的消息即将被删除，因为该消费组不保留消息，或主题设有自己的保留时间，或属于轻量主题。请尽快消费，或调高保留时间。`,
      ],
      toGroup,
    ],
    deadLettersExpiring: [
      ["Expiring", "即将过期"],
      [
        `Group ${group} has ${some("dead letter")} that will be deleted soon, because the group keeps none, or its dead-letter topic has its own retention. Resend what you need, or raise the retention.`,
        `${group} 有 ${n} 条死信即将被删除，因为该消费组不保留消息，或其死信主题设有自己的保留时间。请重发需要的消息，或调高保留时间。`,
      ],
      [address(["dead-letters", group]), ["Open the dead letters", "查看死信"]],
    ],
    stuck: [
      ["Lag", "消费堆积"],
      [
        `Group ${group} is online, but its oldest message has waited ${waited}. Its lag is ${n}.`,
        `${group} 在线，但最早的消息已等待 ${waited}，堆积 ${n} 条。`,
      ],
      toGroup,
    ],
    throttled: [
      ["Throttled", "限速或暂停"],
      [
        `Group ${group} has a rate limit or is paused. Its lag is ${n}, and its oldest message has waited ${waited}.`,
        `${group} 已限速或暂停，堆积 ${n} 条，已等待 ${waited}。`,
      ],
      toGroup,
    ],
    noConsumer: [
      ["No consumer", "无消费者"],
      [
        `Group ${group} has no consumer online. Its lag is ${n}, and its oldest message has waited ${waited}.`,
        `${group} 没有在线的消费者，堆积 ${n} 条，已等待 ${waited}。`,
      ],
      toGroup,
    ],
  };
  const [label, sentence, link] = all[item.kind];
  return { label, sentence, link };
}

export function AttentionList({ items, more, now }: { items: Attention[]; more: number; now: number }) {
  const t = useText();
  if (items.length === 0) return <p className="calm good">{t("Nothing needs attention.", "一切正常，无需关注。")}</p>;
  return (
    <>
      <ul className="attention">
        {items.map((item) => {
          const { label, sentence, link } = describe(item, now);
          const tone = item.severity === "critical" ? "bad" : "warn";
          return (
            <li key={[item.kind, item.broker, item.group, item.database, item.detail].join()} data-tone={tone}>
              <Pill tone={tone}>{t(...label)}</Pill>
              <p>
                {t(...sentence)}
                {item.detail && (
                  <small>
                    <English>{item.detail}</English>
                  </small>
                )}
              </p>
              {link && <Link href={link[0]}>{t(...link[1])}</Link>}
            </li>
          );
        })}
      </ul>
      {more > 0 && <p className="muted">{t(`${count(more)} more are not shown.`, `另有 ${count(more)} 项未显示。`)}</p>}
    </>
  );
}
