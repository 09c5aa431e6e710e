import { Button } from "antd";
import { useRef, useState } from "react";
import { useText } from "./preferences";

/** A shell command with a button that copies it. */
export function Command({ text }: { text: string }) {
  const t = useText();
  const [isCopied, setCopied] = useState(false);
  const code = useRef<HTMLElement>(null);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
      setCopied(true);
    } catch {
      // Pages from another machine have no `navigator.clipboard` without TLS, and a browser may deny its use.
      if (code.current) getSelection()?.selectAllChildren(code.current);
      setCopied(document.execCommand("copy"));
    }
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
