// The package's entry point. The adapters and the test helpers have their own, such as `checkback/pg` and `checkback/testing`.

export type { BrokerOptions } from "./broker.js";
export { Consumer, type ConsumerOptions } from "./consumer.js";
export type { Database, Dialect, Guard, Isolation, Row, Value } from "./database.js";
export type { BatchHandler, Context, Handler } from "./handler.js";
export type { Message } from "./message.js";
export type { PublishOptions } from "./outbox-row.js";
export { type Outcome, PermanentError, RetryAfter } from "./outcome.js";
export { Publisher } from "./publisher.js";
export type { Logger } from "./settings.js";
export type { SubscriptionOptions } from "./subscription.js";
export { type Schema, type Topic, topic } from "./topic.js";
