import { Button } from "antd";
import { useState } from "react";
import { useText } from "./preferences";

/** Remembers the way through the pages of a list that the server pages by cursors. Another `list` begins at its first page. */
export function usePaging(list: string) {
  const t = useText();
  const [trail, setTrail] = useState({ list, cursors: [] as string[] });
  if (trail.list !== list) setTrail({ list, cursors: [] });
  const cursors = trail.list === list ? trail.cursors : [];
  const cursor = cursors.at(-1);
  const buttons = (next?: string | null) => (
    <div className="row">
      <Button disabled={!cursor} onClick={() => setTrail({ list, cursors: cursors.slice(0, -1) })}>
        {t("Previous page", "上一页")}
      </Button>
      <Button disabled={!next} onClick={() => next && setTrail({ list, cursors: [...cursors, next] })}>
        {t("Next page", "下一页")}
      </Button>
    </div>
  );
  return { cursor, buttons };
}
