// What an operator can do about a half message. The broker writes an audit line before each of these.
import { body, useText } from "@checkback/ui";
import { Alert } from "antd";
import { api } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { Change, QuickChange } from "../../ui/Change";
import { OperatorField, useOperator } from "../../ui/Operator";
import type { Half } from "./halfMessages";

interface Path {
  broker: string;
  number: string;
}

export function CheckNow(path: Path) {
  const t = useText();
  const by = useOperator()[0] || undefined;
  const act = () => body(api.POST("/api/transactions/{broker}/{number}/check", { params: { path }, body: { by } }));
  return (
    <QuickChange needs={NEEDS.changeBroker(path.broker)} type="primary" label={t("Check now", "立即回查")} act={act} />
  );
}

export function Resume({ path, half }: { path: Path; half: Half }) {
  const t = useText();
  const by = useOperator()[0] || undefined;
  return (
    <Change
      needs={NEEDS.changeBroker(path.broker)}
      type="primary"
      label={t("Resume the checks", "恢复回查")}
      title={t(`Resume the checks of ${half.keys || path.number}`, `恢复 ${half.keys || path.number} 的回查`)}
      initial={{}}
      confirm={half.transactionId}
      act={(_, confirm) =>
        body(api.POST("/api/transactions/{broker}/{number}/resume", { params: { path }, body: { confirm, by } }))
      }
    >
      {() => (
        <>
          <p>
            {t(
              `The broker asks ${half.group} again. This is the safe way once the producer works again, because its database decides.`,
              `Broker 将重新向 ${half.group} 回查。生产者恢复后这是安全的做法，因为结果由它的数据库决定。`,
            )}
          </p>
          <OperatorField />
        </>
      )}
    </Change>
  );
}

export function ResumeAll({ broker, group }: { broker: string; group: string }) {
  const t = useText();
  const by = useOperator()[0] || undefined;
  return (
    <Change
      needs={NEEDS.changeBroker(broker)}
      label={t("Resume all", "全部恢复回查")}
      title={t(`Resume all parked half messages of ${group}`, `恢复 ${group} 所有已挂起半消息的回查`)}
      initial={{}}
      confirm={group}
      act={(_, confirm) => body(api.POST("/api/transactions/resume", { body: { broker, group, confirm, by } }))}
    >
      {() => (
        <>
          <p>
            {t(
              `${broker} asks ${group} again about each of the group's parked half messages, in any topic. The producer's database decides.`,
              `${broker} 将就 ${group} 在所有主题中已挂起的每条半消息重新回查，结果由生产者的数据库决定。`,
            )}
          </p>
          <OperatorField />
        </>
      )}
    </Change>
  );
}

export function Resolve({ path, half, verdict }: { path: Path; half: Half; verdict: "commit" | "rollback" }) {
  const t = useText();
  const by = useOperator()[0] || undefined;
  const label = verdict === "commit" ? t("Commit", "提交") : t("Roll back", "回滚");
  const effect =
    verdict === "commit"
      ? t(`The consumers of ${half.topic} get the message.`, `${half.topic} 的消费者将收到这条消息。`)
      : t("No consumer will ever get the message.", "任何消费者都不会收到这条消息。");
  return (
    <Change
      needs={NEEDS.changeBroker(path.broker)}
      danger
      label={label}
      title={`${label} ${half.keys || path.number}`}
      initial={{}}
      confirm={half.transactionId}
      act={(_, confirm) =>
        body(
          api.POST("/api/transactions/{broker}/{number}/resolve", { params: { path }, body: { verdict, confirm, by } }),
        )
      }
    >
      {() => (
        <>
          <Alert
            role="note"
            showIcon
            type="warning"
            title={t(
              "Look into the producer's database first. The first verdict is final.",
              "请先核对生产者的数据库。第一个结果即为最终结果。",
            )}
            description={effect}
          />
          <OperatorField />
        </>
      )}
    </Change>
  );
}
