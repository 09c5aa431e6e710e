// Resends and dismisses dead letters. A dialog previews them by error, takes the confirmation, and shows the progress.
import { body, Loaded, Rows, useText } from "@checkback/ui";
import { type ComponentProps, type ReactNode, useEffect, useId, useState } from "react";
import { type Api, api, ONCE, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { Change } from "../../ui/Change";
import { count, English } from "../../ui/format";
import type { ActionResult } from "../../ui/Outcome";

type Verb = "resend" | "dismiss";
type Preview = Api["DeadLetterPreview"];

export interface Conditions {
  error?: string;
  key?: string;
  topic?: string;
  since?: number;
  until?: number;
}

export const fetchErrors = (group: string, query: Conditions) =>
  api.GET("/api/dead-letters/{group}/errors", { params: { path: { group }, query } });

/** Repeats the request until the brokers are done, and says how many dead letters were changed, and how many were not. */
export async function changeDeadLetters(
  verb: Verb,
  group: string,
  request: Api["DeadLetterChangeRequest"],
  onProgress?: (done: number) => void,
): Promise<ActionResult> {
  const post = (from?: string | null) =>
    body(api.POST(`/api/dead-letters/{group}/${verb}`, { params: { path: { group } }, body: { ...request, from } }));
  let { changed, failed, failure, next, command } = await post(request.from);
  while (next) {
    onProgress?.(changed + failed);
    const more = await post(next);
    changed += more.changed;
    failed += more.failed;
    failure ??= more.failure;
    next = more.next;
  }
  const [done, chinese] =
    verb === "resend"
      ? [`Dead letters resent to ${group}: ${count(changed)}.`, `已向 ${group} 重投 ${count(changed)} 条死信。`]
      : [`Dead letters of ${group} dismissed: ${count(changed)}.`, `已忽略 ${group} 的 ${count(changed)} 条死信。`];
  return {
    done: failed > 0 ? `${done} Failed: ${count(failed)}.` : done,
    chinese: failed > 0 ? `${chinese}${count(failed)} 条失败。` : chinese,
    command,
    isPartial: failed > 0 || changed === 0,
    advice: failure && <English>{failure}</English>,
  };
}

type ChangeProps = Pick<ComponentProps<typeof Change>, "label" | "size" | "disabled"> & {
  verb: Verb;
  group: string;
  conditions?: Conditions;
};

/** Resends or dismisses the open dead letters that meet the conditions, but none that came after the preview. */
export function ChangeDeadLetters({ verb, group, conditions = {}, ...look }: ChangeProps) {
  const t = useText();
  const [preview, setPreview] = useState<Preview>();
  const [done, setDone] = useState<number>();
  const isResend = verb === "resend";
  return (
    <Change
      needs={NEEDS[verb](group)}
      {...look}
      danger={!isResend}
      title={
        isResend
          ? t(`Resend dead letters of ${group}`, `重投 ${group} 的死信`)
          : t(`Dismiss dead letters of ${group}`, `忽略 ${group} 的死信`)
      }
      initial={conditions}
      confirm={group}
      act={(values, confirm) => {
        setDone(0);
        const request = { ...values, from: preview?.start, confirm };
        return changeDeadLetters(verb, group, request, setDone).finally(() => setDone(undefined));
      }}
      preview={(values, finish) => (
        <DeadLetterPreview group={group} conditions={values} onLoad={setPreview}>
          {done !== undefined && preview && (
            <div className="row">
              <progress aria-label={t("Progress", "进度")} value={done} max={preview.count} />
              {t(`${count(done)} of ${count(preview.count)}`, `${count(done)} / ${count(preview.count)}`)}
            </div>
          )}
          {finish}
        </DeadLetterPreview>
      )}
    >
      {() => (
        <p>
          {isResend
            ? t("The group gets each of these dead letters once more.", "该消费组将再次收到以下每一条死信。")
            : t(
                "The group will not handle these dead letters. They leave the overview, and are deleted when their retention is over.",
                "消费组将不再处理以下死信。它们不再出现在概览中，并在保留期结束后被删除。",
              )}
        </p>
      )}
    </Change>
  );
}

interface PreviewProps {
  group: string;
  conditions: Conditions;
  onLoad?: (preview?: Preview) => void;
  /** Stands below the preview once that is known. */
  children?: ReactNode;
}

export function DeadLetterPreview({ group, conditions, onLoad, children }: PreviewProps) {
  const t = useText();
  // An earlier preview is out of date, so each one has a place of its own in the cache.
  const run = useId();
  const live = useResponse(["preview", run, group, conditions], () => fetchErrors(group, conditions), ONCE);
  const loaded = live.data;
  useEffect(() => onLoad?.(loaded), [onLoad, loaded]);
  return (
    <Loaded of={live}>
      {(preview) => (
        <>
          <h3>{t(`Open dead letters: ${count(preview.count)}`, `待处理的死信：${count(preview.count)} 条`)}</h3>
          {preview.count > 0 && (
            <Rows
              rows={preview.errors.rows}
              id={({ pattern }) => pattern}
              columns={[
                [t("Error", "错误"), ({ pattern }) => <ErrorPattern is={pattern} />],
                [t("Count", "数量"), (error) => count(error.count), "right"],
              ]}
            />
          )}
          {children}
        </>
      )}
    </Loaded>
  );
}

export function ErrorPattern({ is }: { is: string }) {
  const t = useText();
  return is ? <English>{is}</English> : t("The consumer has reported no error", "消费者未报告错误");
}
