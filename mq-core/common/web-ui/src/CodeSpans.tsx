/** A server's sentence, in which the words between two backticks are code. Everything stays text. */
export function CodeSpans({ children }: { children: string }) {
  return children.split(/`([^`]+)`/).map((part, place) => (place % 2 ? <code key={place}>{part}</code> : part));
}
