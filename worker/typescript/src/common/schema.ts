// Validates payloads and results with any library that implements Standard Schema, version 1.

import { brand } from "./brand.js";
import { andThen, type Eager } from "./eager.js";
import { isObject } from "./json.js";

/** A Standard Schema of version 1, as zod (3.24 or later), valibot and arktype create them. */
export interface Schema<Input = unknown, Output = Input> {
  /** @hidden */
  readonly "~standard": {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validated<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/**
 * One mismatch that a schema has found.
 *
 * @inline
 */
export interface Issue {
  /** The description from the schema library. */
  readonly message: string;
  /** The keys that lead from the whole value to the field. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** The maximum number of issues in the message of a `SchemaError`. */
const ISSUES_SHOWN_MAX = 10;

/** A payload, a result or a signal does not fit its schema. The message names the fields, but no values. */
export class SchemaError extends TypeError {
  static {
    brand(this, "SchemaError");
  }
  /** The name of the error's class. */
  override name = "SchemaError";
  /** The issues as the schema library reported them. */
  readonly issues: readonly Issue[];

  constructor(kind: string, part: "payload" | "result" | "signal", issues: readonly Issue[], value?: unknown) {
    const describe = (issue: Issue): string => {
      const keys = keysOf(issue);
      const field = keys.reduce((parent, key) => Object(parent)[key], value);
      return `${[part, ...keys].join(".")}: ${withoutValues(issue.message, field)}`;
    };
    super(`${kind}: ${issues.slice(0, ISSUES_SHOWN_MAX).map(describe).join("; ")}`);
    this.issues = issues;
  }
}

/** Returns the keys that lead from the whole value to the field of an issue. */
export const keysOf = ({ path = [] }: Issue): string[] =>
  Array.from(path, (step) => String(typeof step === "object" ? step.key : step));

/** Most schema libraries quote the value that they refuse, and the message is stored with the job and logged. */
function withoutValues(message: string, value: unknown): string {
  if (isObject(value)) return Object.values(value).reduce<string>(withoutValues, message);
  if (!["string", "number", "bigint"].includes(typeof value) || value === "") return message;
  return [String(value), JSON.stringify(String(value)).slice(1, -1)].reduce((rest, text) => {
    if (!rest.includes(text)) return rest;
    // A short value may also be a part of a word or of a limit.
    const isPart = (at: number): boolean =>
      /[\w<>=]/.test(rest[at - 1] ?? "") || /\w/.test(rest[at + text.length] ?? "");
    return rest.replaceAll(text, (_, at: number) => (text.length < 4 && isPart(at) ? text : "…"));
  }, message);
}

/**
 * Returns the schema's output for a value that was decoded from JSON, or throws a `SchemaError`. It is synchronous if
 * the schema is.
 */
export function validate(
  schema: Schema,
  value: unknown,
  kind: string,
  part: "payload" | "result" | "signal",
): Eager<unknown> {
  return andThen(schema["~standard"].validate(value), (checked: Validated<unknown>) => {
    if (!checked.issues) return checked.value;
    // JSON has turned `undefined` into `null`, which schemas for optional values refuse.
    return andThen(value === null ? schema["~standard"].validate(undefined) : checked, (absent: Validated<unknown>) => {
      if (absent.issues) throw new SchemaError(kind, part, checked.issues, value);
      return absent.value;
    });
  });
}

/** Throws unless the option `name` is absent or a Standard Schema. */
export function checkSchema(name: string, schema: Schema | undefined): void {
  if (schema !== undefined && typeof schema?.["~standard"]?.validate !== "function") {
    throw new TypeError(`${name} must be a Standard Schema, such as z.object({ … }) of zod 3.24 or later`);
  }
}
