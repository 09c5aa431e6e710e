// What the visitor has chosen: language and theme. The browser remembers them.
import { useSyncExternalStore } from "react";

const BROWSERS_LANGUAGE = navigator.language.startsWith("zh") ? "zh" : "en";
const BROWSERS_THEME = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";

function onStorage(changed: () => void) {
  addEventListener("storage", changed);
  return () => removeEventListener("storage", changed);
}

export function usePreference(name: string, initial: string) {
  const key = `checkback.${name}`;
  const choose = (value: string) => {
    localStorage.setItem(key, value);
    // The browser tells only the other tabs.
    dispatchEvent(new StorageEvent("storage"));
  };
  return [useSyncExternalStore(onStorage, () => localStorage.getItem(key) ?? initial), choose] as const;
}

export const useLanguage = () => usePreference("language", BROWSERS_LANGUAGE);
export const useTheme = () => usePreference("theme", BROWSERS_THEME);

/** Each text stands beside its translation, so that the compiler finds a missing one. */
export type Text = readonly [english: string, chinese: string];

export function useText() {
  const [language] = useLanguage();
  return (...[english, chinese]: Text) => (language === "zh" ? chinese : english);
}
