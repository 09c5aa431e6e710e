import type { PropsWithChildren, ReactNode } from "react";
import { Link, useLocation } from "wouter";
import { type Text, useText } from "./preferences";

export interface Destination {
  path: string;
  name: Text;
  icon?: ReactNode;
}

/** The children are links to other sites. */
export function Navigation({ label, links, children }: PropsWithChildren<{ label: string; links: Destination[] }>) {
  const t = useText();
  const [location] = useLocation();
  const current = links.findLast(({ path }) => location.startsWith(path));
  return (
    <nav aria-label={label}>
      {links.map((link) => (
        <Link key={link.path} href={link.path} aria-current={link === current ? "page" : undefined}>
          {link.icon}
          {t(...link.name)}
        </Link>
      ))}
      {children}
    </nav>
  );
}
