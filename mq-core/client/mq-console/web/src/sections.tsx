import type { Destination } from "@checkback/ui";

/** A drawing of lines on a grid of 24 by 24. */
const icon = (lines: string) => (
  <svg aria-hidden viewBox="0 0 24 24" className="icon">
    <path d={lines} />
  </svg>
);

export const SECTIONS: Destination[] = [
  { path: "/", name: ["Overview", "概览"], icon: icon("M3 12h4l3-7 4 14 3-7h4") },
  { path: "/brokers", name: ["Brokers", "Broker"], icon: icon("M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1") },
  { path: "/topics", name: ["Topics", "主题"], icon: icon("M10 4 8 20M16 4l-2 16M5 9h15M4 15h15") },
  {
    path: "/groups",
    name: ["Groups", "消费组"],
    icon: icon("M9 5a3 3 0 1 0 .1 0M3 20a6 6 0 0 1 12 0M16 5a3 3 0 0 1 0 6M18 15a6 6 0 0 1 3 5"),
  },
  { path: "/producers", name: ["Producers", "生产者"], icon: icon("M21 3 3 10l7 4 4 7zM21 3 10 14") },
  { path: "/messages", name: ["Messages", "消息"], icon: icon("M3 6h18v13H3zM3 7l9 7 9-7") },
  { path: "/dead-letters", name: ["Dead letters", "死信"], icon: icon("M12 4 3 20h18zM12 11v3M12 17h.1") },
  { path: "/traces", name: ["Traces", "消息轨迹"], icon: icon("M4 6h8M8 12h9M13 18h7") },
  { path: "/explain", name: ["Explain", "诊断"], icon: icon("M11 4a7 7 0 1 0 .1 0M16 16l5 5") },
  { path: "/transactions", name: ["Transactions", "事务"], icon: icon("M4 8h15l-4-4M20 16H5l4 4") },
  { path: "/outboxes", name: ["Outboxes", "发件箱"], icon: icon("M4 14v6h16v-6M12 15V4M8 8l4-4 4 4") },
  { path: "/timers", name: ["Delay and timers", "延时与定时"], icon: icon("M12 3a9 9 0 1 0 .1 0M12 7v5l3 3") },
];

/** Only Super users see it. */
export const USERS: Destination = {
  path: "/users",
  name: ["Users", "用户"],
  icon: icon("M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3M12 15v1"),
};
