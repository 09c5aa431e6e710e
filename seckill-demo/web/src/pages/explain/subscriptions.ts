// A broker forgets the tags of an offline group, so `mq explain` reports all of its unread events as missing.
import type { Orders } from "../../api/types";

/** The tags of ORDER_EVENTS that each group passes to `events::tagged` in order-service. */
const TAGS: Record<string, string[]> = {
  logistics: ["PAID", "REFUNDING", "REFUNDED"],
  notifications: ["PAID", "SHIPPED", "REFUNDED"],
  points: ["PAID", "REFUNDED"],
  "red-packet": ["PAID", "REFUNDING", "REFUNDED"],
};

/** Leaves out the events to which an offline group does not subscribe. */
export function missingSteps({ missing, tags, topics }: Orders["Explanation"]) {
  return missing.filter(({ message, remedy }) => {
    if (remedy?.action !== "startConsumer" || topics[message] !== "ORDER_EVENTS") return true;
    return TAGS[remedy.group]?.includes(tags?.[message] ?? "") ?? true;
  });
}
