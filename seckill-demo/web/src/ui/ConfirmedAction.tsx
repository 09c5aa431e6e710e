import { ProblemAlert, useAction, useText } from "@checkback/ui";
import { Button, type ButtonProps, Modal } from "antd";
import { type ReactNode, useState } from "react";

interface Props {
  label: string;
  act: () => Promise<unknown>;
  /** Says what is lost or charged. */
  children: ReactNode;
}

/** A button for an action that cannot be undone. It shows the consequences first. */
export function ConfirmedAction({ size, ...dialog }: Props & Pick<ButtonProps, "size">) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button size={size} aria-haspopup="dialog" onClick={() => setOpen(true)}>
        {dialog.label}
      </Button>
      {isOpen && <Dialog {...dialog} close={() => setOpen(false)} />}
    </>
  );
}

function Dialog({ label, act, children, close }: Props & { close: () => void }) {
  const t = useText();
  const { run, isRunning, problem } = useAction(() => act().then(close));
  return (
    <Modal
      open
      title={label}
      okText={t("Confirm", "确认")}
      cancelText={t("Go back", "返回")}
      confirmLoading={isRunning}
      onOk={() => run()}
      // A request cannot be called back, and only the open dialog shows its failure.
      onCancel={() => isRunning || close()}
    >
      <div className="stack">
        {children}
        <ProblemAlert problem={problem} />
      </div>
    </Modal>
  );
}
