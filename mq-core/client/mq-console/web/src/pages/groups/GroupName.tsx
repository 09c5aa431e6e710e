// How a list names a group, with what keeps the brokers from delivering to it.
import type { Api } from "../../api/client";
import { type Label, Name, State } from "../../ui/format";

const RESTRICTIONS: Record<Api["GroupRestriction"], Label> = {
  disabled: ["bad", ["Disabled", "已禁用"]],
  paused: ["warn", ["Paused", "已暂停"]],
  throttled: ["muted", ["Throttled", "已限速"]],
};

export function GroupName({ name, restriction }: { name: string; restriction?: Api["GroupRestriction"] | null }) {
  return (
    <>
      <Name of="groups" is={name} /> {restriction && <State is={RESTRICTIONS[restriction]} />}
    </>
  );
}
