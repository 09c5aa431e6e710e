import { type Text, useText } from "@checkback/ui";

/** The names of the demo's products. The shop stores them in one language. */
const PRODUCTS = new Map<string, Text>([
  ["tea", ["Green tea", "绿茶"]],
  ["book", ["A thick book", "一本厚书"]],
  ["phone", ["A phone", "手机"]],
]);

const NO_DECIMALS = "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX VND VUV XAF XOF XPF".split(" ");
const THREE_DECIMALS = "BHD IQD JOD KWD LYD OMR TND".split(" ");

/** The decimals of ISO 4217, as in the shop's `money.rs`. Browsers have others for some currencies, such as IQD. */
export function decimalsOf(currency: string) {
  if (NO_DECIMALS.includes(currency)) return 0;
  return THREE_DECIMALS.includes(currency) ? 3 : 2;
}

export function useFormat() {
  const t = useText();
  const locale = t("en-GB", "zh-CN");
  return {
    money(minor: number, currency: string) {
      const decimals = decimalsOf(currency);
      const digits = { minimumFractionDigits: decimals, maximumFractionDigits: decimals };
      const format = new Intl.NumberFormat(locale, {
        style: "currency",
        currency,
        currencyDisplay: "narrowSymbol",
        ...digits,
      });
      return format.format(minor / 10 ** decimals);
    },
    time: (ms: number) => new Date(ms).toLocaleString(locale, { dateStyle: "short", timeStyle: "medium" }),
    product: (id: string, name = id) => t(...(PRODUCTS.get(id) ?? [name, name])),
  };
}

/** Ids begin with their time, so their ends tell them apart. */
export const shortId = (id: string) => `…${id.slice(-8)}`;
