// The rights that each change needs, as docs/reference/permissions.md lists them. The brokers decide who has them.

/** One of the actions on one of the resources suffices. */
export interface Right {
  actions: string[];
  kind: "Topic" | "Group" | "Cluster";
  /** For the cluster, it has the name of a broker. It is empty for a topic or group that has no name yet. */
  names: string[];
}

export type Needs = Right[] | "super";

const right =
  (kind: Right["kind"]) =>
  (actions: string[], ...names: string[]): Right => ({ actions, kind, names });
const onTopic = right("Topic");
const onGroup = right("Group");
const onCluster = right("Cluster");

/** A retry topic counts as its group. */
const isRetryTopic = (topic: string) => topic.startsWith("%RETRY%");

export const NEEDS = {
  addTopic: [onTopic(["Create"])],
  changeTopic: (topic: string) => [onTopic(["Update", "Create"], topic)],
  deleteTopic: (topic: string) => [onTopic(["Delete"], topic)],
  send: (topic: string) => [onTopic([isRetryTopic(topic) ? "Sub" : "Pub"], topic)],
  addGroup: [onGroup(["Create", "Update"])],
  changeGroup: (group: string) => [onGroup(["Update", "Create"], group)],
  deleteGroup: (group: string) => [onGroup(["Delete"], group)],
  moveOffsets: (group: string, topics: string[]) => {
    const own = topics.filter((topic) => !isRetryTopic(topic));
    return [onGroup(["Update"], group), ...(own.length > 0 ? [onTopic(["Update"], ...own)] : [])];
  },
  redeliver: (group: string, topic: string) => [onGroup(["Sub"], group), onTopic(["Sub"], topic)],
  resend: (group: string) => [onGroup(["Sub"], group), onTopic(["Sub", "Get"], `%DLQ%${group}`)],
  dismiss: (group: string) => [onGroup(["Sub", "Update"], group), onTopic(["Sub", "Update"], `%DLQ%${group}`)],
  changeOutboxRow: (group: string, topic: string) => [onGroup(["Update"], group), onTopic(["Update"], topic)],
  changeBroker: (broker: string) => [onCluster(["Update"], broker)],
};
