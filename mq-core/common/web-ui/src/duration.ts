const UNITS = [
  [86_400_000, "d"],
  [3_600_000, "h"],
  [60_000, "min"],
  [1_000, "s"],
] as const;

/** Writes a length of time in the largest unit that it fills. */
export function duration(ms: number) {
  const unit = UNITS.find(([length]) => ms >= length);
  return unit ? `${(ms / unit[0]).toFixed(1)} ${unit[1]}` : `${Number(ms.toFixed(ms < 10 ? 1 : 0))} ms`;
}
