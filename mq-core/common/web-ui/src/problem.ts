/** A service's error (RFC 9457), or the lack of a response. `name` is the end of its type, for example `sold_out`. */
export class Problem extends Error {
  constructor(
    name: string,
    detail: string,
    readonly status?: number,
  ) {
    super(detail);
    this.name = name;
  }

  /** Whether the same request may succeed later. */
  get isTemporary() {
    return this.status === undefined || this.status === 429 || (this.status >= 500 && this.status !== 501);
  }

  static from(error: unknown) {
    return error instanceof Problem ? error : new Problem("no_response", String(error));
  }

  static async read(response: Response) {
    const { type = "unavailable", detail = response.statusText } = await response.json().catch(() => ({}));
    return new Problem(type.split(":").at(-1), detail, response.status);
  }
}
