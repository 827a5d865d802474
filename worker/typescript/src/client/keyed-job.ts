// Sends signals to a job whose id the sender does not know.

import { optionsLast } from "../common.js";
import type { SendOptions, SignalOptions, SignalType } from "./signals.js";

/** @internal Checks and delivers a single signal, or the next one of a series. */
export type Deliver = (
  method: "signal" | "send",
  signal: string | SignalType,
  value: unknown,
  options: SignalOptions | undefined,
) => Promise<{ duplicate: boolean }>;

/**
 * The job that has a unique key or an idempotency key when a signal is sent. {@link JobType.byKey} and
 * {@link JobType.byIdempotencyKey} return it. If there is no such job, its methods throw an error with the code
 * `not_found`, unless the signal is a `duplicate`.
 */
export class KeyedJob {
  readonly #deliver: Deliver;

  /** @internal */
  constructor(deliver: Deliver) {
    this.#deliver = deliver;
  }

  /** Like {@link JobHandle.signal}. A repetition with the same `idempotencyKey` never reaches a newer job. */
  signal<Value>(
    signal: SignalType<Value, unknown>,
    value: NoInfer<Value>,
    options?: SignalOptions,
  ): Promise<{ duplicate: boolean }>;
  /** With a plain name, the value is not checked. */
  signal(name: string | SignalType<void>, value?: unknown, options?: SignalOptions): Promise<{ duplicate: boolean }>;
  @optionsLast(3)
  async signal(signal: string | SignalType, value?: unknown, options?: SignalOptions): Promise<{ duplicate: boolean }> {
    return this.#deliver("signal", signal, value, options);
  }

  /** Like {@link JobHandle.send}. */
  send<Value>(
    series: SignalType<Value, unknown>,
    value: NoInfer<Value>,
    options?: SendOptions,
  ): Promise<{ duplicate: boolean }>;
  /** With a plain name, the value is not checked. */
  send(series: string | SignalType<void>, value?: unknown, options?: SendOptions): Promise<{ duplicate: boolean }>;
  @optionsLast(3)
  async send(series: string | SignalType, value?: unknown, options?: SendOptions): Promise<{ duplicate: boolean }> {
    return this.#deliver("send", series, value, options);
  }
}
