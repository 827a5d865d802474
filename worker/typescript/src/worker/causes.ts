// Follows the chain of errors that have led to a thrown value.

/** A getter may create a new cause at each call. */
const CAUSES_MAX = 100;

/** Returns a thrown value and its causes, as far as they can be read. */
export function causesOf(thrown: unknown): unknown[] {
  const chain = new Set([thrown]);
  const read: unknown[] = [];
  try {
    for (const error of chain) {
      const { cause, code, config } = Object(error) as {
        cause?: unknown;
        code?: unknown;
        config?: { signal?: AbortSignal };
      };
      if (read.push(error) >= CAUSES_MAX) break;
      // The error of axios has the signal instead of a cause.
      chain.add(code === "ERR_CANCELED" ? config?.signal?.reason : cause);
    }
  } catch {
    // A getter has thrown.
  }
  return read;
}
