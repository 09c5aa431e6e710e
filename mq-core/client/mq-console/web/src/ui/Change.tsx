// Every change of a broker goes through these buttons. They are disabled in a console that only reads, and for a user
// who lacks a right.
import { ProblemAlert, useAction, useText } from "@checkback/ui";
import { Button, type ButtonProps, Modal } from "antd";
import { type ReactNode, useEffect, useId, useState } from "react";
import { useLocation } from "wouter";
import type { Needs } from "../api/needs";
import { Field, useValues } from "./fields";
import { type ActionResult, announce } from "./Outcome";
import { usePermission } from "./rights";

type ButtonLook = Pick<ButtonProps, "danger" | "type" | "size" | "disabled"> & { label: string; needs: Needs };

function ChangeButton({ label, needs, disabled, ...button }: ButtonLook & ButtonProps) {
  const t = useText();
  const id = useId();
  const { isAllowed, reason } = usePermission(needs);
  const shown = (
    <Button {...button} disabled={disabled || !isAllowed} aria-describedby={reason && id}>
      {label}
    </Button>
  );
  if (!reason) return shown;
  return (
    <span className="denied">
      {shown}
      <small id={id}>{t(...reason)}</small>
    </span>
  );
}

/** A change that needs no input and no confirmation. */
export function QuickChange({ act, ...look }: ButtonLook & { act: () => Promise<ActionResult> }) {
  const { run, isRunning, problem } = useAction(async () => {
    announce();
    announce(await act());
  });
  return (
    <div className="action">
      <ChangeButton {...look} loading={isRunning} onClick={() => run()} />
      <ProblemAlert problem={problem} />
    </div>
  );
}

interface Dialog<Values> {
  title: string;
  /** The dialog keeps the values that it was opened with, although the page behind it changes. */
  initial: Values;
  /** What the operator has to type. The server compares it, too. */
  confirm?: string;
  act: (values: Values, confirm: string) => Promise<ActionResult>;
  /** The page to go to afterwards. */
  leadsTo?: string;
  children?: (...form: ReturnType<typeof useValues<Values & object>>) => ReactNode;
  /** Shows what the change would do, and places `finish` below it once that is known. */
  preview?: (values: Values, finish: ReactNode) => ReactNode;
}

/** A button that opens the dialog of a change. */
export function Change<Values extends object>({
  label,
  danger,
  type,
  size,
  disabled,
  needs,
  ...dialog
}: ButtonLook & Dialog<Values>) {
  const [opener, setOpener] = useState<HTMLElement>();
  const close = () => setOpener(undefined);
  // The dialog holds the focus until it has left the page.
  useEffect(
    () => () => {
      if (document.activeElement === document.body) opener?.focus();
    },
    [opener],
  );
  return (
    <>
      <ChangeButton
        {...{ label, danger, type, size, disabled, needs }}
        aria-haspopup="dialog"
        onClick={(event) => setOpener(event.currentTarget)}
      />
      {opener && <Form {...dialog} {...{ label, danger, close }} />}
    </>
  );
}

function focusFirstField(form: HTMLFormElement | null) {
  // The dialog takes the focus itself when it opens.
  requestAnimationFrame(() => {
    if (!form?.contains(document.activeElement)) form?.querySelector<HTMLElement>("input, select, textarea")?.focus();
  });
}

function Form<Values extends object>(props: Dialog<Values> & Omit<ButtonLook, "needs"> & { close: () => void }) {
  const { confirm, close } = props;
  const t = useText();
  const [, navigate] = useLocation();
  const [values, bind] = useValues(props.initial);
  const [typed, setTyped] = useState("");
  const { run, isRunning, problem } = useAction(async () => {
    // The success of an earlier change must not stand beside the failure of this one.
    announce();
    const done = await props.act(values, typed.trim());
    close();
    if (props.leadsTo) navigate(props.leadsTo);
    announce(done);
  });
  const isConfirmed = confirm === undefined || typed.trim() === confirm;
  const request = (
    <>
      {t("To confirm, type", "请输入以下内容以确认：")} <code className="selectable">{confirm}</code>
    </>
  );
  const finish = (
    <>
      {confirm !== undefined && <Field label={request} value={typed} onChange={setTyped} />}
      <ProblemAlert problem={problem} />
      <div className="row end">
        <Button onClick={close} disabled={isRunning}>
          {t("Cancel", "取消")}
        </Button>
        <Button type="primary" htmlType="submit" danger={props.danger} disabled={!isConfirmed} loading={isRunning}>
          {props.label}
        </Button>
      </div>
    </>
  );
  // A request cannot be called back, and only the open dialog shows its failure.
  const cancel = () => isRunning || close();
  return (
    <Modal open title={props.title} onCancel={cancel} mask={{ closable: false }} footer={null} width={620}>
      <form
        className="dialog"
        ref={focusFirstField}
        onSubmit={(event) => {
          event.preventDefault();
          if (isConfirmed) void run();
        }}
      >
        {props.children?.(values, bind)}
        {props.preview ? props.preview(values, finish) : finish}
      </form>
    </Modal>
  );
}
