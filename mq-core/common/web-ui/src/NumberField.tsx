import { Form, Input } from "antd";
import { useText } from "./preferences";

/** By default, a whole number of at least 1. */
export interface NumberRange {
  min?: number;
  max?: number;
  decimals?: number;
}

/** Returns the number that a field shows, or `undefined` if it shows none of this range. */
export function parseNumber(typed: unknown, { min = 1, max = Number.MAX_SAFE_INTEGER, decimals = 0 }: NumberRange) {
  const match = /^\d+(?:\.(\d*?)0*)?$/.exec(String(typed).trim());
  const value = Number(typed);
  return match && (match[1] ?? "").length <= decimals && value >= min && value <= max ? value : undefined;
}

/**
 * A field of a form that needs a number. Its value is the typed text, and the form rejects one outside the range.
 * antd's `InputNumber` would round or clamp it when the visitor presses the button, and so submit another number.
 */
export function NumberField({ name, label, ...range }: NumberRange & { name: string; label: string }) {
  const validator = async (_: unknown, typed: unknown) => {
    if (parseNumber(typed, range) === undefined) throw new RangeError(name);
  };
  return (
    <Form.Item name={name} label={label} rules={[{ validator, message: <Expected {...range} /> }]}>
      <Input inputMode={range.decimals ? "decimal" : "numeric"} autoComplete="off" />
    </Form.Item>
  );
}

/** A form keeps its messages, so only a component follows a change of the language. */
function Expected({ min = 1, max, decimals = 0 }: NumberRange) {
  const t = useText();
  const range =
    max === undefined
      ? t(`of at least ${min}`, `不小于 ${min} `)
      : t(`from ${min} to ${max}`, ` ${min} 到 ${max} 之间`);
  if (decimals === 0) return t(`Enter a whole number ${range}.`, `请输入${range}的整数。`);
  return t(
    `Enter a number ${range}, with at most ${decimals} decimals.`,
    `请输入${range}的数，最多 ${decimals} 位小数。`,
  );
}
