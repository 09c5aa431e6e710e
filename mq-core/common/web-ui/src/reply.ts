/** The response of a typed client. It throws an error status as a `Problem`. */
export type Reply<T> = Promise<{ data?: T; response: Response }>;

/** A successful response has its data. */
export const body = async <T>(reply: Reply<T>) => (await reply).data as T;
