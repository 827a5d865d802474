// A chain: each job gets the result of the one before.

import assert from "node:assert/strict";
import { Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";

const jobs = new Windlass();
const resize = jobs.define<{ photo: string; width: number }, { file: string }>("resize");
const upload = jobs.define<{ file: string }, string>("upload");
const notify = jobs.define<string, string>("notify");

const handlers = [
  resize.handle(({ photo, width }) => ({ file: `${photo}-${width}.jpg` })),
  upload.handle(({ file }) => `https://example.org/${file}`),
  notify.handle((url) => `Your photo is at ${url}`),
];

await using server = await startServer();

const run = await jobs.chain(resize.job({ photo: "cat", width: 640 }), upload, notify).start();
await server.runAll(handlers);

assert.equal(await run.result(), "Your photo is at https://example.org/cat-640.jpg");
console.log(await run.result());
