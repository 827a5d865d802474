// Finds the handler of a job.

import type { Handler } from "../handler.js";
import { byteLength } from "../json.js";

/** Returns whether a routing key matches a topic, in which `*` stands for one word and `#` for any number of words. */
export function topicMatches(topic: string, routingKey: string): boolean {
  const words = routingKey ? routingKey.split(".") : [];
  // At index n: whether the part of the topic read so far matches the first n words.
  let matched = [true, ...words.map(() => false)];
  for (const part of topic.split(".")) {
    const [before, first] = [matched, matched.indexOf(true)];
    if (first < 0) return false;
    matched = before.map((_, n) => (part === "#" ? n >= first : n > 0 && before[n - 1] && (part === "*" || part === words[n - 1])));
  }
  return matched[words.length];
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
