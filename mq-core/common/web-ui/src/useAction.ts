import { useState } from "react";
import { mutate } from "swr";
import { Problem } from "./problem";

/** Something that the visitor sets off, with its outcome. Afterwards all polled data are fetched at once. */
export function useAction<Arguments extends unknown[], T>(act: (...given: Arguments) => Promise<T>) {
  const [state, setState] = useState<{ isRunning?: boolean; result?: T; problem?: Problem }>({});
  const run = async (...given: Arguments) => {
    if (state.isRunning) return;
    setState({ isRunning: true });
    try {
      setState({ result: await act(...given) });
    } catch (error) {
      setState({ problem: Problem.from(error) });
    }
    void mutate(() => true);
  };
  return { ...state, run };
}
