// The frame around all pages.
import { Button, ConfigProvider, Skeleton } from "antd";
import enUS from "antd/es/locale/en_US";
import zhCN from "antd/es/locale/zh_CN";
import { type PropsWithChildren, type ReactNode, StrictMode, Suspense, useLayoutEffect, useMemo } from "react";
import { createRoot } from "react-dom/client";
import { Link, useLocation } from "wouter";
import { LoadFailure } from "./LoadFailure";
import logo from "./logo.svg";
import { ProblemTitles } from "./ProblemAlert";
import { type Text, useLanguage, useText, useTheme } from "./preferences";
import { antdTheme, colours } from "./theme";
import "./styles.css";

export function mount(app: ReactNode) {
  const root = document.getElementById("root");
  if (root) createRoot(root).render(<StrictMode>{app}</StrictMode>);
}

/** Gives its children the language, the theme, and the headline of each problem. */
export function Frame({ problems, children }: PropsWithChildren<{ problems: Record<string, Text> }>) {
  const [language] = useLanguage();
  const [theme] = useTheme();
  const tokens = useMemo(() => antdTheme(theme), [theme]);
  useLayoutEffect(() => {
    const root = document.documentElement;
    root.lang = language;
    root.style.colorScheme = theme;
    for (const [name, colour] of Object.entries(colours(theme))) root.style.setProperty(`--${name}`, colour);
  }, [language, theme]);
  return (
    <ConfigProvider
      theme={tokens}
      locale={language === "zh" ? zhCN : enUS}
      button={{ autoInsertSpace: false }}
      // A button's wave keeps its width for a moment when the window shrinks, and makes the page scroll sideways.
      wave={{ disabled: true }}
    >
      <ProblemTitles value={problems}>{children}</ProblemTitles>
    </ConfigProvider>
  );
}

export function Main({ children }: PropsWithChildren) {
  const [location] = useLocation();
  const loading = (
    <div aria-busy>
      <Skeleton title={false} />
    </div>
  );
  return (
    <main>
      <LoadFailure key={location.split("/")[1]}>
        <Suspense fallback={loading}>{children}</Suspense>
      </LoadFailure>
    </main>
  );
}

export function Brand() {
  return (
    <Link href="/" className="brand">
      <img src={logo} alt="" width={28} height={28} />
      Checkback
    </Link>
  );
}

export function PreferenceButtons() {
  const t = useText();
  const [, setLanguage] = useLanguage();
  const [theme, setTheme] = useTheme();
  const otherLanguage = t("zh", "en");
  return (
    <div>
      <Button type="text" lang={otherLanguage} onClick={() => setLanguage(otherLanguage)}>
        {t("中文", "English")}
      </Button>
      <Button type="text" onClick={() => setTheme(theme === "dark" ? "light" : "dark")}>
        {theme === "dark" ? t("Light", "浅色") : t("Dark", "深色")}
      </Button>
    </div>
  );
}
