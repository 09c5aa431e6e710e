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

/** Writes the time since a start. It keeps the seconds for an hour, so that close steps can be told apart. */
export function elapsed(ms: number) {
  const tenths = Math.round(ms / 100);
  const minutes = Math.floor(tenths / 600);
  if (minutes === 0 || minutes >= 60) return `+${duration(ms)}`;
  return `+${minutes} min ${((tenths % 600) / 10).toFixed(1)} s`;
}
