import { duration, Page, Panel, Pill, ProblemAlert, type Text, useAction, useText } from "@checkback/ui";
import { Button } from "antd";
import { Link } from "wouter";
import { operator, visitor } from "../../api/clients";
import { usePolled, usePostCommand } from "../../api/live";
import { PROBLEMS } from "../../api/problems";
import type { Demo } from "../../api/types";
import { Processes } from "./Processes";

/** The name of each fault, and the Chinese for what the demo says about it. */
const FAULTS: Record<Demo["Fault"], { title: Text; happens: string; expected: string }> = {
  "kill-order-service": {
    title: ["Kill the order service", "杀掉订单服务"],
    happens: "订单服务在提交支付之后、发送 END_TRANSACTION 之前崩溃",
    expected: "回查使消息得以发布；订单恰好有一个红包",
  },
  "drop-webhook": {
    title: ["Drop a webhook", "丢弃回调"],
    happens: "支付网关的一次回调丢失",
    expected: "网关再次回调；订单只支付一次",
  },
  "pause-consumer": {
    title: ["Pause a consumer", "暂停消费者"],
    happens: "红包服务暂停一段时间",
    expected: "它的消息排队等待，其他服务不受影响，每个操作只生效一次",
  },
  "deliver-twice": {
    title: ["Deliver twice", "重复投递"],
    happens: "消息代理把支付消息向每个服务投递两次",
    expected: "每个操作只生效一次",
  },
  "slow-database": {
    title: ["Slow the database down", "拖慢数据库"],
    happens: "秒杀期间，订单数据库大部分时间被锁住",
    expected: "买家仍立即得到答复；队列先增长，随后排空",
  },
  "restart-broker": {
    title: ["Kill the broker", "杀掉消息代理"],
    happens: "下单和支付进行中，消息代理被杀掉",
    expected: "请求等待或明确报错；已确认的数据不会丢失",
  },
  "kill-master": {
    title: ["Kill the master", "杀掉主节点"],
    happens: "下单和支付进行中，三个副本中的主节点被杀掉",
    expected: "另一个副本成为主节点；已确认的数据不会丢失；每笔已支付订单恰好有一个红包",
  },
  "flush-redis": {
    title: ["Flush Redis", "清空 Redis"],
    happens: "秒杀进行中，Redis 丢失全部数据",
    expected: "活动重建后重新开放；不超卖，也不少卖",
  },
};

export default function Break() {
  const t = useText();
  const switches = usePolled(["faults"], () => visitor.GET("/faults"));
  return (
    <Page
      title={t("Break it", "故障演练")}
      lead={t(
        "Each switch breaks the running shop for real, with an order or a sale of its own. Then it reads the tables of the services and says what it observed.",
        "每个开关都会用自己的订单或活动真实地破坏运行中的商城，然后读取各服务的数据表并报告实际结果。",
      )}
    >
      <ProblemAlert problem={switches.problem} />
      <div className="two-columns">
        {switches.data?.map((one) => (
          <FaultSwitch key={one.name} {...one} />
        ))}
      </div>
      <Processes />
    </Page>
  );
}

function FaultSwitch({ name, happens, expected, unavailable, is_running, outcome }: Demo["FaultSwitchStatus"]) {
  const t = useText();
  const texts = FAULTS[name];
  const command = usePostCommand(`/faults/${name}`);
  const switching = useAction(() => operator.POST("/faults/{name}", { params: { path: { name } } }));
  const { run, problem } = switching;
  const isRunning = switching.isRunning || is_running;
  const reason = unavailable ? PROBLEMS[unavailable] : undefined;
  const idle = reason ? t(...reason) : t("nothing yet", "尚未触发");
  const result = isRunning ? undefined : outcome;
  return (
    <Panel
      title={t(...texts.title)}
      command={command}
      extra={
        <Button danger disabled={Boolean(unavailable)} loading={isRunning} onClick={() => run()}>
          {t("Switch on", "触发")}
        </Button>
      }
    >
      <p className="muted">{t(happens, texts.happens)}</p>
      <div className="fields">
        <div>
          <h3>{t("Expected", "预期")}</h3>
          <p>{t(expected, texts.expected)}</p>
        </div>
        <div role="status">
          <h3>{t("Observed", "实际")}</h3>
          {result ? (
            <Outcome {...result} />
          ) : (
            <p className="muted">{isRunning ? t("watching the shop…", "观察中…") : idle}</p>
          )}
        </div>
      </div>
      <ProblemAlert problem={problem} />
    </Panel>
  );
}

function Outcome({ observed, observed_zh, order_id, holds, took_ms }: Demo["FaultOutcome"]) {
  const t = useText();
  return (
    <div className="action">
      {observed_zh ? <p>{t(observed, observed_zh)}</p> : <code lang="en">{observed}</code>}
      <Pill tone={holds ? "good" : "bad"}>
        {holds ? t("As expected", "符合预期") : t("Not as expected", "不符合预期")} · {duration(took_ms)}
      </Pill>
      {order_id && <Link href={`/explain/${order_id}`}>{t("Show the order’s timeline", "查看订单时间线")}</Link>}
    </div>
  );
}
