// Matches the replies of another thread or process with their calls.

import { messageOf, QueueFull, RenewedMap, WindlassError } from "../common.js";

/**
 * The reply to a call. An error is sent as its fields, because it would lose its class on the way to another
 * thread or process.
 */
export interface Reply {
  type: "reply";
  call: number;
  value?: unknown;
  error?: {
    code: string;
    message: string;
    status: number;
    full: Pick<QueueFull, "queue" | "limit" | "max"> | undefined;
  };
}

export function errorReply(call: number, error: unknown): Reply {
  const { code, status } = error instanceof WindlassError ? error : { code: "internal", status: 0 };
  const full = error instanceof QueueFull ? { queue: error.queue, limit: error.limit, max: error.max } : undefined;
  return { type: "reply", call, error: { code, message: messageOf(error), status, full } };
}

export class Replies {
  readonly #pending = new RenewedMap<number, { resolve(value: unknown): void; reject(error: unknown): void }>();
  #calls = 0;

  /** Passes a new number to `send`, and returns the value of the reply with that number. */
  expect(send: (call: number) => void): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#pending.set(++this.#calls, { resolve, reject });
      send(this.#calls);
    });
  }

  settle({ call, value, error }: Reply): void {
    const pending = this.#pending.get(call);
    this.#pending.delete(call);
    if (!error) pending?.resolve(value);
    else
      pending?.reject(
        error.full
          ? new QueueFull(error.message, error.full)
          : new WindlassError(error.code, error.message, { status: error.status }),
      );
  }

  rejectAll(error: unknown): void {
    for (const { reject } of this.#pending.values()) reject(error);
  }
}
