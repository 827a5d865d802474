// Finds the handler of a job.

import type { Handler } from "../client/handler.js";
import { byteLength } from "../common.js";

/** Returns whether a routing key matches a topic, in which `*` stands for one word and `#` for any number of words. */
export function topicMatches(topic: string, routingKey: string): boolean {
  const words = routingKey ? routingKey.split(".") : [];
  // At index n: whether the part of the topic read so far matches the first n words.
  let matched = [true, ...words.map(() => false)];
  for (const part of topic.split(".")) {
    const [before, first] = [matched, matched.indexOf(true)];
    if (first < 0) return false;
    matched = before.map((_, n) =>
      part === "#" ? n >= first : n > 0 && before[n - 1] && (part === "*" || part === words[n - 1]),
    );
  }
  return matched[words.length];
}

/** Returns whether any routing key matches both topics. */
function topicsOverlap(one: string, other: string): boolean {
  const [a, b] = [one.split("."), other.split(".")];
  // Search the pairs of positions in both topics that the same words can reach. The loop also visits the
  // pairs that are added to the set while it runs.
  const width = b.length + 1;
  const reached = new Set([0]);
  for (const pair of reached) {
    const [i, j] = [Math.floor(pair / width), pair % width];
    // A `#` either ends here or matches the other topic's next part.
    if (a[i] === "#" || b[j] === "#") {
      if (i < a.length) reached.add(pair + width);
      if (j < b.length) reached.add(pair + 1);
    } else if (i < a.length && j < b.length && (a[i] === b[j] || a[i] === "*" || b[j] === "*")) {
      reached.add(pair + width + 1);
    }
  }
  return reached.has(a.length * width + b.length);
}

export class Router {
  /** A job type's handler runs its jobs from any queue. */
  readonly #byKind = new Map<string, Handler>();
  /** A subscription's handler runs only the messages of its queue. The longest topics come first. */
  readonly #byQueue = new Map<string, { topic: string; handler: Handler }[]>();

  constructor(handlers: readonly Handler[]) {
    for (const handler of handlers) {
      const { kinds, queue, isSubscription } = handler.source;
      for (const kind of kinds) {
        const topics = this.#byQueue.get(queue) ?? [];
        if (isSubscription ? topics.some(({ topic }) => topic === kind) : this.#byKind.has(kind)) {
          throw new TypeError(`there are two handlers for ${kind}`);
        }
        if (isSubscription) this.#byQueue.set(queue, [...topics, { topic: kind, handler }]);
        else this.#byKind.set(kind, handler);
      }
    }
    for (const topics of this.#byQueue.values()) topics.sort((a, b) => byteLength(b.topic) - byteLength(a.topic));
  }

  /** Returns a warning for each topic that shares messages with an earlier topic of another handler in its queue. */
  overlaps(): string[] {
    return [...this.#byQueue].flatMap(([queue, topics]) =>
      topics.flatMap(({ topic, handler }, index) => {
        const rival = topics
          .slice(0, index)
          .find((other) => other.handler !== handler && topicsOverlap(other.topic, topic));
        if (!rival) return [];
        const rule =
          "only the handler with the exact name, or else with the longest topic, gets it; use two queues if both need it";
        return `the topics ${rival.topic} and ${topic} of the queue ${queue} can match the same message, and ${rule}`;
      }),
    );
  }

  /** An exact name takes precedence, then the longest topic. */
  find(queue: string, kind: string): Handler | undefined {
    const topics = this.#byQueue.get(queue);
    return (
      topics?.find(({ topic }) => topic === kind)?.handler ??
      this.#byKind.get(kind) ??
      topics?.find(({ topic }) => topicMatches(topic, kind))?.handler
    );
  }
}
