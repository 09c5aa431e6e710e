import type { Tone } from "@checkback/ui";

type Drawing = [Tone, path: string];

const PARCEL: Drawing = ["muted", "M24 5 7 14v20l17 9 17-9V14zM7 14l17 9 17-9M24 23v20"];
const DRAWINGS = new Map<string, Drawing>([
  ["phone", ["accent", "M17 4h14a4 4 0 0 1 4 4v32a4 4 0 0 1-4 4H17a4 4 0 0 1-4-4V8a4 4 0 0 1 4-4zM21 8h6M20 40h8"]],
  [
    "tea",
    ["good", "M9 20h26v7a13 12 0 0 1-26 0zM35 22h2a5 5 0 0 1 0 10h-3M8 43h28M18 6c-4 4 4 5 0 9M26 6c-4 4 4 5 0 9"],
  ],
  ["book", ["warn", "M24 13C19 9 12 8 5 9v27c7-1 14 0 19 4 5-4 12-5 19-4V9c-7-1-14 0-19 4zv27"]],
]);

export function Picture({ product }: { product: string }) {
  const [tone, path] = DRAWINGS.get(product) ?? PARCEL;
  return (
    <svg className={`picture ${tone}`} viewBox="0 0 48 48" aria-hidden="true">
      <path d={path} />
    </svg>
  );
}
