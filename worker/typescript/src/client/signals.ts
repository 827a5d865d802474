// Declares typed signals, and checks and encodes a signal before it is sent.

import {
  brand,
  checkKeys,
  checkSchema,
  derivedId,
  type JsonOptions,
  noOptions,
  optional,
  type Schema,
  seriesName,
  stepName,
  stepValue,
  storedForm,
  trimmedName,
} from "../common.js";
import type { Signal } from "../workflow/backend.js";

/** Marks an idempotency key that covers only the retries of one call. The server then also compares the value. */
export const GENERATED_KEY_PREFIX = "windlass-call-";

/**
 * The name of a signal or series, and the type of its value. {@link defineSignal} returns it.
 *
 * @typeParam Value The value that the sender passes.
 * @typeParam Parsed The value that a wait returns. It differs from `Value` only if a schema transforms its input.
 * @typeParam Name The name, by which the result of `waitForFirst` is narrowed.
 */
export class SignalType<Value = unknown, Parsed = Value, Name extends string = string> {
  static {
    brand(this, "SignalType");
  }
  /** The name that was passed to `defineSignal`. */
  readonly name: Name;
  /** The schema of the value, if there is one. */
  readonly schema: Schema<Value, Parsed> | undefined;

  /** @internal */
  constructor(name: Name, schema: Schema<Value, Parsed> | undefined) {
    this.name = name;
    this.schema = schema;
  }
}

/**
 * Declares a signal or series, for use in place of its name in `signal`, `send`, `waitFor`, `waitForFirst`, `receive`
 * and `closeSeries`. The sender checks the value like a payload, and throws a {@link SchemaError} without sending it.
 * The wait checks it again. Without a schema, write `defineSignal<Value>(name)`, which checks nothing at run time.
 */
export function defineSignal<Value = void, Parsed = Value, const Name extends string = string>(
  name: Name,
  schema?: Schema<Value, Parsed>,
): SignalType<Value, Parsed, Name> {
  stepName(name);
  checkSchema("the second argument of defineSignal()", schema);
  return new SignalType(name, schema);
}

/** The options of {@link JobHandle.send}. */
export interface SendOptions {
  /**
   * A signal with the same name and idempotency key is a `duplicate`, also in a later turn, and for a day after the job
   * has ended. By default each call has its own.
   */
  idempotencyKey?: string | undefined;
}

/** The options of {@link JobHandle.signal}. */
export interface SignalOptions extends SendOptions {
  /** A value of {@link JobContext.turn}. In any other turn, the error has the code `conflict`. */
  turn?: string | undefined;
}

/** Returns the name and the schema of a signal that may be a plain name. */
export function partsOf(signal: string | SignalType): Pick<SignalType, "name" | "schema"> {
  return signal instanceof SignalType ? signal : { name: signal, schema: undefined };
}

/** Hashes an idempotency key that a header cannot carry unchanged, as the server and Python do. */
const asInHeader = async (key: string): Promise<string> =>
  /^(?!")[ -~]{1,255}(?<!")$/.test(key) ? key : derivedId(key);

export async function encodeSignal(
  signal: string | SignalType,
  value: unknown,
  options?: SignalOptions,
  rules?: JsonOptions,
): Promise<Signal> {
  noOptions("signal()", options, ["idempotencyKey", "turn"]);
  const { name, schema } = partsOf(signal);
  const json = stepValue(stepName(name), value, rules);
  const key = optional(trimmedName, "idempotencyKey", options?.idempotencyKey);
  return {
    name,
    json: schema ? await storedForm(schema, json, { kind: name, part: "signal", rules, fixesDefaults: true }) : json,
    key: key ? await asInHeader(key) : GENERATED_KEY_PREFIX + crypto.randomUUID(),
    turn: optional(trimmedName, "turn", options?.turn),
  };
}

/** Like `encodeSignal`, for the next value of a series. */
export function encodeNext(
  series: string | SignalType,
  value: unknown,
  options: SendOptions = {},
  rules?: JsonOptions,
): Promise<Signal> {
  checkKeys("send()", options, ["idempotencyKey"]);
  seriesName(partsOf(series).name);
  return encodeSignal(series, value, options, rules);
}
