// The colours of both themes, for the style sheets, the charts and antd. antd's own greys have too little contrast.
import { type ThemeConfig, theme } from "antd";

const LIGHT = {
  page: "#f6f7fb",
  surface: "#ffffff",
  line: "#dfe2ec",
  edge: "#a3a9bd",
  text: "#181b29",
  muted: "#565d73",
  accent: "#4338ca",
  good: "#12703f",
  warn: "#964b00",
  bad: "#b91c1c",
};
const DARK: typeof LIGHT = {
  page: "#0e1018",
  surface: "#181b27",
  line: "#30354a",
  edge: "#5f6785",
  text: "#eceef6",
  muted: "#a7aec4",
  accent: "#a5b0ff",
  good: "#62d699",
  warn: "#f6b65c",
  bad: "#ff9494",
};

export type Tone = "muted" | "accent" | "good" | "warn" | "bad";

export const colours = (name: string) => (name === "dark" ? DARK : LIGHT);

export function antdTheme(name: string): ThemeConfig {
  const { surface, line, edge, text, muted, accent, bad } = colours(name);
  const derive = name === "dark" ? theme.darkAlgorithm : theme.defaultAlgorithm;
  const base = { colorPrimary: accent, colorError: bad };
  return {
    algorithm: (seed) => ({ ...derive({ ...seed, ...base }), ...base, colorLink: accent }),
    token: {
      borderRadius: 8,
      fontFamily: "inherit",
      controlHeight: 36,
      motion: !matchMedia("(prefers-reduced-motion: reduce)").matches,
      colorBgContainer: surface,
      colorBgElevated: surface,
      colorBorder: edge,
      colorBorderSecondary: line,
      colorErrorHover: bad,
      colorLinkHover: text,
      colorPrimaryBorder: accent,
      colorText: text,
      colorTextDescription: muted,
      colorTextPlaceholder: muted,
      colorTextLightSolid: surface,
    },
  };
}
