// A fan-in: one job gets the results of a single job and of a whole batch.

import assert from "node:assert/strict";
import { Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";

const jobs = new Windlass();
const countWords = jobs.define<string, number>("count_words");
const lookUpRate = jobs.define<{ language: string }, number>("look_up_rate");
const quote = jobs.define<{ customer: string; words: number[]; centsPerWord: number }, string>("quote");

const handlers = [
  countWords.handle((page) => page.split(" ").length),
  lookUpRate.handle(({ language }) => (language === "de" ? 12 : 15)),
  quote.handle(({ customer, words, centsPerWord }) => `${customer} pays ${words.reduce((sum, count) => sum + count, 0) * centsPerWord} cents`),
];

await using server = await startServer();

const flow = jobs.workflow("quote-7");
const words = flow.batch("pages", { results: countWords });
const centsPerWord = flow.add(lookUpRate, { language: "de" });
const offer = flow.add(quote, { customer: "Ada", words, centsPerWord });

const run = await flow.start();
await run.fill(words, ["one", "two more", "and three more"].map((page) => countWords.job(page)));
await server.runAll(handlers, { concurrency: 4 });

assert.deepEqual(await run.result(words), [1, 2, 3]);
assert.equal(await run.result(offer), "Ada pays 72 cents");
console.log(await run.result(offer));
