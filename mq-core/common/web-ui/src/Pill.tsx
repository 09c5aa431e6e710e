import type { PropsWithChildren } from "react";
import type { Tone } from "./theme";

export function Pill({ tone, children }: PropsWithChildren<{ tone: Tone }>) {
  return <span className={`pill ${tone}`}>{children}</span>;
}
