// Lets one loop sleep until something happens.

export class Wakeup {
  #isPending = false;
  #wake: (() => void) | undefined;

  /** Ends the present wait, or else the next one. */
  notify(): void {
    if (this.#wake) this.#wake();
    else this.#isPending = true;
  }

  async wait(timeoutMs?: number): Promise<void> {
    if (!this.#isPending) {
      let timer: NodeJS.Timeout | undefined;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
        if (timeoutMs !== undefined) timer = setTimeout(resolve, timeoutMs);
      });
      clearTimeout(timer);
    }
    this.#wake = undefined;
    this.#isPending = false;
  }
}
