// Checks of the names and numbers that a user passes.

const NAME = /^[a-zA-Z0-9_%|-]+$/;

export function requireName(what: string, name: string, maxLength: number): string {
  if (typeof name === "string" && NAME.test(name) && name.length <= maxLength) return name;
  throw new TypeError(
    `the ${what} ${JSON.stringify(name)} must have 1 to ${maxLength} ASCII letters, digits, _, %, | or -`,
  );
}

export function requireInteger(what: string, value: number, min: number, max: number): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw new RangeError(`${what} must be an integer from ${min} to ${max}, not ${value}`);
}
