// Follows the chain of errors that have led to a thrown value.

/** The limit for a chain of causes, which could be endless if a getter creates a new cause each time. */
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
      // The error of a cancelled axios request has no `cause`, but its signal has the reason.
      chain.add(code === "ERR_CANCELED" ? config?.signal?.reason : cause);
    }
  } catch {
    // A getter has thrown.
  }
  return read;
}
