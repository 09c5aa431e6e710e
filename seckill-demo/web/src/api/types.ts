// The generated types of all services, put together as nginx puts their paths together.
import type * as analytics from "./generated/analytics";
import type * as demo from "./generated/demo";
import type * as sale from "./generated/flash-sale";
import type * as gateway from "./generated/gateway";
import type * as notifications from "./generated/notifications";
import type * as orders from "./generated/orders";
import type * as points from "./generated/points";
import type * as packets from "./generated/red-packets";

export type Paths = Omit<orders.paths, `/sales${string}`> &
  sale.paths &
  packets.paths &
  points.paths &
  Pick<notifications.paths, "/notices"> &
  analytics.paths &
  demo.paths & { "/gateway/faults": gateway.paths["/faults"] };

export type Orders = orders.components["schemas"];
export type Sale = sale.components["schemas"];
export type Packets = packets.components["schemas"];
export type Gateway = gateway.components["schemas"];
export type Demo = demo.components["schemas"];
export type Analytics = analytics.components["schemas"];
