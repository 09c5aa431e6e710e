// Asks the brokers whether the user has the rights for a change, and words the reason if she has not.
import { body, type Text, useLive } from "@checkback/ui";
import { type Api, api, ONCE, useSession } from "../api/client";
import type { Needs, Right } from "../api/needs";

/** `reason` says why the change is denied. */
export function usePermission(needs: Needs): { isAllowed: boolean; reason?: Text } {
  const session = useSession();
  const user = session?.user && !session.user.isSuper ? session.user.name : undefined;
  const rights = needs === "super" ? [] : needs.map((right) => withClusterNames(right, session?.clusters ?? {}));
  const find = async () => ({ data: await missingRights(user ?? "", rights) });
  const { data: missing, problem } = useLive(user && rights.length > 0 ? ["rights", user, rights] : null, find, ONCE);
  if (!session?.mayChange) return { isAllowed: false };
  if (!user) return { isAllowed: true };
  if (needs === "super") return { isAllowed: false, reason: ["Needs a Super user", "需要超级用户"] };
  // If the question fails, the broker decides about the change itself.
  if (!missing) return { isAllowed: problem !== undefined };
  return missing.length === 0 ? { isAllowed: true } : { isAllowed: false, reason: describe(missing) };
}

const withClusterNames = (right: Right, clusters: Record<string, string>): Right =>
  right.kind === "Cluster" ? { ...right, names: right.names.flatMap((broker) => clusters[broker] ?? []) } : right;

async function missingRights(user: string, rights: Right[]) {
  const held = await Promise.all(rights.map((right) => holds(user, right)));
  return rights.filter((_, place) => !held[place]);
}

async function holds(user: string, right: Right) {
  const path = { user };
  if (right.names.length === 0) {
    const { entries } = await body(api.GET("/api/users/{user}", { params: { path } }));
    return entries.some((entry) => mayGrant(entry, right));
  }
  for (const name of right.names) {
    const query = { action: right.actions.join(), resource: `${right.kind}:${name}` };
    if ((await body(api.GET("/api/users/{user}/explain", { params: { path, query } }))).isAllowed) return true;
  }
  return false;
}

/** Whether the entry allows one of the actions for some name. */
const mayGrant = (entry: Api["AccessEntry"], { actions, kind }: Right) =>
  entry.allows &&
  (entry.resource === "*" || entry.resource.startsWith(`${kind}:`)) &&
  entry.actions.some((action) => action === "All" || actions.includes(action));

/** A retry topic counts as its group, and no access entry can name it. */
function resourceOf({ kind, names: [name = "…"] }: Right) {
  const group = kind === "Topic" && /^%RETRY%([^+]+)/.exec(name)?.[1];
  return group ? `Group:${group}` : `${kind}:${name}`;
}

function describe(missing: Right[]): Text {
  const parts = missing.map((right) => [right.actions[0], resourceOf(right)]);
  return [
    `Needs ${parts.map(([action, resource]) => `${action} on ${resource}`).join(" and ")}`,
    `需要 ${parts.map(([action, resource]) => `${resource} 的 ${action} 权限`).join("，以及 ")}`,
  ];
}
