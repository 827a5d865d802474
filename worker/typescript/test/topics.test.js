// The warning about subscribers of one queue that compete for messages.

import assert from "node:assert/strict";
import { it } from "node:test";
import { work } from "windlass-queue/worker";
import { server } from "./support/server.js";

it("a starting worker warns about handlers of one queue whose topics can match the same message", async (t) => {
  const site = await server(t);
  const jobs = site.client();
  const overlapping = [
    ["a.b", "a.#"],
    ["a.*", "*.b"],
    ["a", "a.#"],
    ["a.#", "#.b"],
    ["#.a.#", "*.*.*"],
  ];
  const disjoint = [
    ["a.b", "a.c"],
    ["a.*", "a"],
    ["a.#", "b.#"],
    ["#.a", "#.b"],
    ["*.*.#", "*"],
  ];
  const handlers = [...overlapping, ...disjoint].flatMap((topics, n) =>
    topics.map((topic) => jobs.subscribe(topic, { queue: `q${n}` }).handle(() => {})),
  );
  handlers.push(jobs.subscribe(["a.b", "a.#"], { queue: "one-handler" }).handle(() => {}));
  await work(jobs, handlers, { untilEmpty: true, handleSignals: false });
  assert.deepEqual(
    site.logged.map((line) => /of the queue (\S+) can match the same message/.exec(line)?.[1]),
    overlapping.map((_, n) => `q${n}`),
  );
});
