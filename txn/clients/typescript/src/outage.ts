// Whether a database is available, and when to check that again.

const MIN_PAUSE_MS = 1000;
const MAX_CHECK_PAUSE_MS = 5000;

export class Outage {
  #isActive = false;
  #began = 0;
  #ended = -Infinity;
  /** It is infinite while a check runs. */
  #nextCheck = 0;

  /** Returns false if the outage is known. */
  record(): boolean {
    if (this.#isActive) return false;
    const now = performance.now();
    // If the check passes although each commit fails, that is still one outage.
    if (now - this.#ended > MAX_CHECK_PAUSE_MS) this.#began = now;
    this.#isActive = true;
    this.#nextCheck = now + MIN_PAUSE_MS;
    return true;
  }

  /** It is 0 while the database is available. */
  get durationMs(): number {
    return this.#isActive ? performance.now() - this.#began : 0;
  }

  /** The pause grows with the outage. */
  pauseMs(limit: number): number {
    return Math.min(Math.max(this.durationMs / 2, MIN_PAUSE_MS), limit);
  }

  /** Says whether there is an outage. If a check is due, it runs that in the background. */
  lasts(check: () => Promise<unknown>): boolean {
    if (this.#isActive && performance.now() >= this.#nextCheck) {
      this.#nextCheck = Infinity;
      check().then(
        () => {
          this.#isActive = false;
          this.#ended = performance.now();
        },
        () => {
          this.#nextCheck = performance.now() + this.pauseMs(MAX_CHECK_PAUSE_MS);
        },
      );
    }
    return this.#isActive;
  }
}
