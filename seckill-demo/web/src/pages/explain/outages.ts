// Adds faults, and the deaths and restarts of the shop's processes, to a timeline. Only the supervisor knows them.
import type { Text } from "@checkback/ui";
import type { Demo, Orders } from "../../api/types";

/** An event has no tag until it is visible. The first event of a paid order is its payment. */
export const paymentMessage = ({ timeline, topics, tags }: Orders["Explanation"]) =>
  (
    timeline.findLast(({ message }) => tags?.[message] === "PAID") ??
    timeline.find(({ message }) => topics[message] === "ORDER_EVENTS")
  )?.message;

/** The parts that a timeline knows by another name. */
const SERVICES: Record<string, string> = { orders: "order-service", "red-packets": "red-packet" };

/** Returns the steps of each outage that overlaps the life of the payment's message. */
export function outageSteps(explanation: Orders["Explanation"], parts: Demo["ProcessStatus"][]) {
  const { timeline, waiting, missing } = explanation;
  const message = paymentMessage(explanation);
  if (!message) return [];
  const times = timeline.filter((step) => step.message === message).map((step) => step.at);
  const isInProgress = [...waiting, ...missing].some((step) => step.message === message);
  const start = Math.min(...times);
  const end = isInProgress ? Infinity : Math.max(...times);
  const step = (at: number, stage: "crash" | "restart", text: Text) => ({ message, at, stage, text });
  return parts.flatMap(({ name, outages }) => {
    const service = SERVICES[name] ?? name;
    return outages
      .filter(({ died_ms, restarted_ms }) => died_ms <= end && (restarted_ms ?? Infinity) >= start)
      .flatMap(({ died_ms, restarted_ms }) => [
        step(died_ms, "crash", [`${service} died`, `${service} 崩溃`]),
        ...(restarted_ms ? [step(restarted_ms, "restart", [`${service} was restarted`, `${service} 已重启`])] : []),
      ]);
  });
}

/** Returns a step for each fault. It belongs to the payment, or to the first message of an unpaid order. */
export function faultSteps({ timeline, tags }: Orders["Explanation"], notes: Demo["FaultNote"][]) {
  const message = (timeline.findLast((step) => tags?.[step.message] === "PAID") ?? timeline.at(0))?.message;
  if (!message) return [];
  return notes.map(({ at_ms, text, text_zh }) => ({
    message,
    at: at_ms,
    stage: "fault" as const,
    text: [text, text_zh] as Text,
  }));
}
