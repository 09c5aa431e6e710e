// The inbox's statements: the parser of their files, which all languages share, and their placeholders.

import type { Dialect, Value } from "./database.js";
import { statementFiles } from "./generated/files.js";

export const STATEMENT_NAMES = [
  "only_schema",
  "default_role",
  "default_path",
  "schema",
  "durable",
  "status",
  "begin",
  "insert",
  "retain",
  "horizon",
  "guard",
  "release",
  "end",
  "prefer_index",
  "select",
] as const;
export type StatementName = (typeof STATEMENT_NAMES)[number];

/** The values of a statement, or of one of its rows, by their names. */
export type Parameters = Readonly<Record<string, Value>>;

/** Fails unless the file names every statement once. A statement that says `none` gets an empty text. */
export function parseStatementFile(file: string): Record<StatementName, string> {
  const [preamble = "", ...sections] = file.split(/^-- name: /m);
  if (withoutComments(preamble)) throw new Error("some SQL belongs to no statement: put `-- name: NAME` before it");
  const texts = new Map<string, string>();
  for (const section of sections) {
    const [name = ""] = section.split(/\r?\n/, 1);
    if (!STATEMENT_NAMES.some((known) => known === name))
      throw new Error(`the statement "${name}" is unknown: correct its name`);
    if (texts.has(name)) throw new Error(`the statement "${name}" appears twice: remove one`);
    texts.set(name, withoutComments(section.slice(name.length)));
  }
  const entries = STATEMENT_NAMES.map((name) => {
    const text = texts.get(name);
    if (!text) throw new Error(`the statement "${name}" is missing or empty: write its SQL, or \`none\``);
    return [name, text === "none" ? "" : text];
  });
  return Object.fromEntries(entries);
}

export function withoutComments(sql: string): string {
  return sql.replace(/^[ \t]*--.*\r?\n?/gm, "").trim();
}

interface Expansion {
  sql: string;
  /** Each placeholder names a value of a row. Outside the repeated part, that is the first row. */
  placeholders: { row: number; name: string }[];
}

/** The statements of one database. Each is expanded once for each number of rows. */
export class Statements {
  readonly texts: Record<StatementName, string>;
  readonly #dialect: Dialect;
  readonly #schema: string;
  readonly #expansions: Partial<Record<StatementName, Expansion[]>> = {};

  /** `schema` is quoted. */
  constructor(dialect: Dialect, schema = "") {
    this.texts = parseStatementFile(statementFiles[dialect]);
    this.#dialect = dialect;
    this.#schema = schema;
  }

  /** The SQL is empty if the dialect needs no such statement. */
  bind(name: StatementName, rows: readonly Parameters[]): { sql: string; values: Value[] } {
    this.#expansions[name] ??= [];
    const expansion = this.#expansions[name][rows.length] ?? this.#expand(name, rows.length);
    this.#expansions[name][rows.length] = expansion;
    const values = expansion.placeholders.map((placeholder) => {
      const value = rows[placeholder.row]?.[placeholder.name];
      if (value === undefined) throw new Error(`the statement "${name}" needs the value ${placeholder.name}`);
      return value;
    });
    return { sql: expansion.sql, values };
  }

  #expand(statement: StatementName, rows: number): Expansion {
    const placeholders: Expansion["placeholders"] = [];
    const fill = (text: string, row: number): string =>
      text.replace(/\{([^}]*)\}|\$([a-z_]+)/g, (_, repeated: string | undefined, name: string) => {
        if (repeated !== undefined) return Array.from({ length: rows }, (_, index) => fill(repeated, index)).join(", ");
        if (name === "schema") return this.#schema;
        placeholders.push({ row, name });
        return this.#dialect === "postgres" ? `$${placeholders.length}` : "?";
      });
    return { sql: fill(this.texts[statement], 0), placeholders };
  }
}
