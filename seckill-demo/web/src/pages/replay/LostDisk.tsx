// Shows what a lost disk costs each design, and how Checkback's markers lead to the repair.
import { Panel, Pill, useText } from "@checkback/ui";
import type { Demo } from "../../api/types";
import { shortId } from "../../ui/format";
import { Audit, Results, type Row } from "./Results";

interface Props {
  rows: Row[];
  repair?: Demo["LostDiskRepair"] | null;
  isRunning: boolean;
}

export function LostDisk({ rows, repair, isRunning }: Props) {
  const t = useText();
  return (
    <Panel title={t("A lost disk", "磁盘损坏")}>
      <p>
        {t(
          "A broker loses its disk before the red packet service has read the three events. Without replicas, every design loses them.",
          "红包服务还没读到这三个事件，消息代理的磁盘就损坏了。没有副本时，任何做法都会丢失它们。",
        )}
      </p>
      <Results rows={rows} isRunning={isRunning} />
      {repair && <Repair repair={repair} />}
    </Panel>
  );
}

function Repair({ repair }: { repair: Demo["LostDiskRepair"] }) {
  const t = useText();
  const find = t("1. Find the loss", "1. 找出损失");
  const republish = t("2. Repair it", "2. 修复");
  return (
    <>
      <div className="two-columns">
        <section className="panel" aria-label={find}>
          <h3>{find}</h3>
          <code>mq outbox compare</code>
          <p>
            {t(
              "With Checkback, each payment has left a marker row in the database. The command compares the markers with the broker, and names the orders whose events are lost:",
              "使用 Checkback 时，每笔支付都在数据库中留下一条标记记录。这条命令对比标记记录与消息代理，列出事件已丢失的订单：",
            )}
          </p>
          <div className="row">
            {repair.listed_orders.map((order) => (
              <Pill key={order} tone="warn">
                {shortId(order)}
              </Pill>
            ))}
          </div>
        </section>
        <section className="panel" aria-label={republish}>
          <h3>{republish}</h3>
          <code>order-service republish orders</code>
          <p>
            {t(
              "The shop builds the events of that time span from its orders, and publishes them again. The replay then counts the red packets once more:",
              "商城根据订单重建这段时间的事件，并重新发布。随后，回放再次清点红包：",
            )}
          </p>
          <div className="row">
            <Audit audit={repair.audit} />
          </div>
        </section>
      </div>
      <p className="muted">
        {t(
          "A design with a unique key could publish a time span again, too. But it has no markers, so it cannot tell that messages are lost, or which.",
          "带唯一键的做法同样可以重新发布一段时间内的消息。但它没有标记记录，因此无法得知是否丢了消息，也不知道丢了哪些。",
        )}
      </p>
    </>
  );
}
