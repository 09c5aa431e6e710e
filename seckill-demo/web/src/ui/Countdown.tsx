import { useEffect, useRef, useState } from "react";

/** Counts down to one deadline, which is `ms` away. The caller chooses the clock that `ms` comes from. */
export function Countdown({ ms }: { ms: number }) {
  const [left, setLeft] = useState(ms);
  const end = useRef(Infinity);
  useEffect(() => {
    // A value from a cache is too large, so the earliest end is the best one.
    end.current = Math.min(end.current, performance.now() + ms);
    const ticking = setInterval(() => setLeft(end.current - performance.now()), 250);
    return () => clearInterval(ticking);
  }, [ms]);
  const seconds = Math.max(0, Math.ceil(left / 1_000));
  const parts = [seconds / 3_600, (seconds / 60) % 60, seconds % 60];
  return <b role="timer">{parts.map((part) => String(Math.floor(part)).padStart(2, "0")).join(":")}</b>;
}
