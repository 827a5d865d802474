// An onboarding that takes a week, under a clock that this program moves. A new step is deployed while it sleeps.

import assert from "node:assert/strict";
import { Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";

const jobs = new Windlass();
const onboard = jobs.define<{ user: string }, string>("onboard");

const mails: string[] = [];
const mail = (user: string, subject: string): void => void mails.push(`${user}: ${subject}`);

const deploy = (version: number) => [
  onboard.handle(async ({ user }, job) => {
    await job.step("welcome", () => mail(user, "welcome"));
    if ((await job.waitFor("confirmed", { timeout: "3d" })) !== undefined) return "confirmed";

    await job.step("remind", () => mail(user, "please confirm"));
    if (version >= 2) await job.step("offer", () => mail(user, "can we help?"));
    await job.sleep("grace", "4d");
    await job.step("close", () => mail(user, "goodbye"));
    return "closed";
  }),
];

await using server = await startServer();

const [ada, bob] = [await onboard.enqueue({ user: "ada" }), await onboard.enqueue({ user: "bob" })];
await server.runAll(deploy(1));

await ada.signal("confirmed");
await server.advance("3d");
await server.runAll(deploy(1));
assert.equal(await ada.result(), "confirmed");

await server.advance("4d");
await server.runAll(deploy(2));
assert.equal(await bob.result(), "closed");

// Bob's handler has run three times, and has sent each mail once.
assert.deepEqual(mails, ["ada: welcome", "bob: welcome", "bob: please confirm", "bob: can we help?", "bob: goodbye"]);
console.log(mails.join("\n"));
