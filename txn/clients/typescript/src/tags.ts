// Tag filters, and the rule that a process has one for each group and topic.

/** No tags means all messages. */
export class TagFilter {
  /** The filter as the broker reads it. */
  readonly expression: string;
  readonly #tags: readonly string[];

  constructor(tags: readonly string[] = []) {
    const isValid = (tag: string) => typeof tag === "string" && tag === tag.trim() && !/^\*?$|\|/.test(tag);
    if (!Array.isArray(tags) || !tags.every(isValid)) {
      throw new TypeError(
        `tags must be an array of single tags, as in ["paid", "refunded"], not ${JSON.stringify(tags)}`,
      );
    }
    this.#tags = [...new Set(tags)].sort();
    this.expression = this.#tags.join(" || ") || "*";
  }

  selects(tag = ""): boolean {
    return this.#tags.length === 0 || this.#tags.includes(tag);
  }
}

const claims = new Set<{ position: string; expression: string }>();

/**
 * Rejects a second filter for a group and topic, and returns the function that ends the claim. At each start and stop of the
 * process, one of the two consumers would run alone for a moment, and skip the other's messages.
 */
export function claimFilter(address: string, group: string, topic: string, { expression }: TagFilter): () => void {
  const claim = { position: `${address} ${group} ${topic}`, expression };
  const rival = [...claims].find((other) => other.position === claim.position && other.expression !== expression);
  if (rival) {
    throw new Error(
      `another consumer of group ${group} has the different tags "${rival.expression}" for topic ${topic}: ` +
        "use one consumer for all tags, or different groups",
    );
  }
  claims.add(claim);
  return () => claims.delete(claim);
}
