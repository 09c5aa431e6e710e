import { body, LivePanel, Panel, ProblemAlert, useAction, useText } from "@checkback/ui";
import { Button } from "antd";
import { buyer } from "../../api/clients";
import { usePolled, useSetup } from "../../api/live";
import type { Packets } from "../../api/types";
import { useFormat } from "../../ui/format";
import { State } from "../../ui/State";
import { useUser } from "./user";

export function RedPacket({ order }: { order: string }) {
  const t = useText();
  const [user] = useUser();
  const live = usePolled(["packet", user, order], () =>
    buyer(user).GET("/packets/{order}", { params: { path: { order } } }),
  );
  const title = t("Red packet", "红包");
  if (live.problem?.status === 404) {
    return (
      <Panel title={title}>
        <p className="empty" role="status">
          {t(
            "Your red packet is on its way. The timeline shows where its message is.",
            "红包正在路上。时间线会显示消息到了哪一步。",
          )}
        </p>
      </Panel>
    );
  }
  return (
    <LivePanel title={title} of={live}>
      {(packet) => <Envelope packet={packet} />}
    </LivePanel>
  );
}

function Envelope({
  packet: { id, user_id, amount_minor, currency, shares_left, state },
}: {
  packet: Packets["RedPacket"];
}) {
  const t = useText();
  const { money } = useFormat();
  const friends = useSetup().data?.users.filter((user) => user !== user_id) ?? [];
  const { run, result, problem } = useAction((user: string) =>
    body(buyer(user).POST("/packets/{id}/open", { params: { path: { id } } })),
  );
  const wallet = usePolled(["wallet", user_id], () => buyer(user_id).GET("/wallet"));
  const own = wallet.data?.entries.find((entry) => entry.packet_id === id && entry.reason === "opened");
  const share = result ?? own;
  const isOpened = share?.user_id === user_id || own !== undefined;
  return (
    <>
      <div className="packet">
        <span className="price">{money(amount_minor, currency)}</span>
        {state === "open" ? (
          <button type="button" disabled={isOpened} onClick={() => run(user_id)}>
            {isOpened ? t("Opened", "已领取") : t("Open", "開")}
          </button>
        ) : (
          <State is={state} />
        )}
        <p role="status">
          {share && <b>{`${share.user_id} ${t("got", "领到")} ${money(share.amount_minor, currency)} `}</b>}
          {state === "open" && t(`(shares left: ${shares_left})`, `（还剩 ${shares_left} 份）`)}
        </p>
      </div>
      {state === "open" && (
        <div className="row">
          {friends.map((friend) => (
            <Button key={friend} onClick={() => run(friend)}>
              {t(`Share with ${friend}`, `分享给 ${friend}`)}
            </Button>
          ))}
        </div>
      )}
      {state === "open" && (
        <p className="muted">
          {t(
            "If this order is refunded, your wallet pays for the shares that were opened.",
            "如果本订单退款，已被领取的金额会从你的钱包扣回。",
          )}
        </p>
      )}
      <ProblemAlert problem={problem} />
    </>
  );
}
