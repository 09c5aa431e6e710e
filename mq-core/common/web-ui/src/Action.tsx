import { Button, type ButtonProps } from "antd";
import { Redirect } from "wouter";
import { ProblemAlert } from "./ProblemAlert";
import { useAction } from "./useAction";

/** A button that asks a service for something, and shows its error. If `act` returns the path of a page, it leads there. */
export function Action({ act, ...button }: ButtonProps & { act: () => Promise<unknown> }) {
  const { run, isRunning, result, problem } = useAction(act);
  return (
    <div className="action">
      <Button {...button} loading={isRunning} onClick={() => run()} />
      {typeof result === "string" && <Redirect to={result} />}
      <ProblemAlert problem={problem} />
    </div>
  );
}
