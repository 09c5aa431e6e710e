// How numbers, times and names look. A value that the broker does not report is a dash.
import { CodeSpans, duration, Pill, type Text, type Tone, useText } from "@checkback/ui";
import { Link } from "wouter";
import { address } from "./address";

type Maybe<T> = T | null | undefined;

const UNKNOWN = "–";
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

export const text = (value: Maybe<string>) => value || UNKNOWN;
export const count = (value: Maybe<number>) => (value == null ? UNKNOWN : NUMBER.format(value));
export const age = (since: Maybe<number>, now = Date.now()) => (since ? duration(Math.max(0, now - since)) : UNKNOWN);

export function bytes(value: Maybe<number>) {
  if (value == null) return UNKNOWN;
  const power = BYTE_UNITS.findLastIndex((_, power) => Math.max(1, value) >= 1024 ** power);
  return `${NUMBER.format(value / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

/** The local time as `2026-11-21T10:01:02`, which is also what a field for a time takes. */
export const localTime = (ms: number) =>
  new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

export function Time({ at }: { at: Maybe<number> }) {
  if (!at) return UNKNOWN;
  const exact = new Date(at).toISOString();
  return (
    <time className="unbroken" dateTime={exact} title={exact}>
      {localTime(at).replace("T", " ")}
    </time>
  );
}

/** A number that stands out unless it is 0. */
export function AlertCount({ value, tone = "bad" }: { value: Maybe<number>; tone?: Tone }) {
  return value ? <b className={tone}>{count(value)}</b> : count(value);
}

/** Leads to the page of a broker, a topic, a group, a user, or a group's dead letters. */
export function Name({ of, is }: { of: "brokers" | "topics" | "groups" | "users" | "dead-letters"; is: string }) {
  return (
    <Link href={address([of, is])} className="name">
      {is}
    </Link>
  );
}

export type Label = [Tone, Text];

export function State({ is: [tone, name] }: { is: Label }) {
  const t = useText();
  return <Pill tone={tone}>{t(...name)}</Pill>;
}

/** A sentence of a broker, which speaks English. */
export const English = ({ children }: { children: Maybe<string> }) => <Sentence lang="en">{children}</Sentence>;

/** Words in backticks are code. */
export function Sentence({ lang, children }: { lang: string; children: Maybe<string> }) {
  return (
    <span lang={lang}>
      <CodeSpans>{text(children)}</CodeSpans>
    </span>
  );
}

/** A bar for a share. The number stands beside it, so screen readers skip the bar. */
export function Meter({ share, tone = "accent", children }: { share: number; tone?: Tone; children: string }) {
  return (
    <span className="meter">
      <span aria-hidden className={tone}>
        <span style={{ width: `${100 * Math.min(1, share)}%` }} />
      </span>
      {children}
    </span>
  );
}

/** A client's language and protocol, with the version of its gRPC library or the RocketMQ release that it names. */
export function clientLibrary({ language, protocol, version }: Record<"language" | "protocol" | "version", string>) {
  return protocol === "grpc" ? `${language} ${version}, gRPC` : `${language}, RocketMQ ${version}`;
}
