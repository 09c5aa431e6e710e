// The addresses of pages. An address has all that a page shows, so that an operator can pass it on.
import { navigate, useSearch } from "wouter/use-browser-location";

type Query = Record<string, string | number | null | undefined>;

/** `address(["topics", name], { tab })`. Empty values are left out. */
export function address(parts: string[], query: Query = {}) {
  return `/${parts.map(encodeURIComponent).join("/")}${search(query)}`;
}

function search(query: Query) {
  const given = Object.entries(query).flatMap(([name, value]) => (`${value ?? ""}` ? [[name, `${value}`]] : []));
  return given.length > 0 ? `?${new URLSearchParams(given)}` : "";
}

/** The query of this page. wouter's own hook decodes it twice, which damages names like `%DLQ%accounts`. */
export function useQuery() {
  const query: Record<string, string | undefined> = Object.fromEntries(new URLSearchParams(useSearch()));
  const addressWith = (changes: Query) => location.pathname + search({ ...query, ...changes });
  const change = (changes: Query) => navigate(addressWith(changes), { replace: true });
  return { query, addressWith, change };
}
