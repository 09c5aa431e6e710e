/** What a typed client answers. It throws a refusal as a `Problem`. */
export type Reply<T> = Promise<{ data?: T; response: Response }>;

/** A reply that is no refusal has its data. */
export const body = async <T>(reply: Reply<T>) => (await reply).data as T;
