import { type Text, useText } from "@checkback/ui";

/** The names of the demo's products. The shop stores them in one language. */
const PRODUCTS = new Map<string, Text>([
  ["tea", ["Green tea", "绿茶"]],
  ["book", ["A thick book", "一本厚书"]],
  ["phone", ["A phone", "手机"]],
]);

export function useFormat() {
  const t = useText();
  const locale = t("en-GB", "zh-CN");
  return {
    money(minor: number, currency: string) {
      const format = new Intl.NumberFormat(locale, { style: "currency", currency, currencyDisplay: "narrowSymbol" });
      return format.format(minor / 10 ** (format.resolvedOptions().maximumFractionDigits ?? 0));
    },
    time: (ms: number) => new Date(ms).toLocaleString(locale, { dateStyle: "short", timeStyle: "medium" }),
    product: (id: string, name = id) => t(...(PRODUCTS.get(id) ?? [name, name])),
  };
}

/** Ids begin with their time, so their ends tell them apart. */
export const shortId = (id: string) => `…${id.slice(-8)}`;
