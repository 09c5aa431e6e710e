import { Button } from "antd";
import { useRef, useState } from "react";
import { useText } from "./preferences";

/** A shell command with a button that copies it. */
export function Command({ text }: { text: string }) {
  const t = useText();
  const [isCopied, setCopied] = useState(false);
  const code = useRef<HTMLElement>(null);
  const copy = () => {
    if (isSecureContext) return navigator.clipboard.writeText(text).then(() => setCopied(true));
    // Pages from another machine have no `navigator.clipboard` without TLS.
    if (code.current) getSelection()?.selectAllChildren(code.current);
    setCopied(document.execCommand("copy"));
  };
  return (
    <div className="command">
      <code ref={code} title={text} className={text.includes("\n") ? "lines" : undefined}>
        {text}
      </code>
      <Button size="small" onClick={copy} onBlur={() => setCopied(false)} aria-live="polite">
        {isCopied ? t("Copied", "已复制") : t("Copy command", "复制命令")}
      </Button>
    </div>
  );
}
