// Runs a handler that tells errors apart by their classes, until its job is suspended or has ended.

import { Dead, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

class PaymentError extends Dead {
  get isFinal() {
    return true;
  }
}
class CardDeclined extends PaymentError {
  code = "declined";
  response = { status: 402, data: { reason: "funds" }, headers: { authorization: "Bearer secret" } };
  describe() {
    return `${this.code} ${this.response.data.reason} ${this.cause.name}`;
  }
}
class Unrelated extends Error {}

const done = new AbortController();
const jobs = new Windlass();
const handler = jobs.define("main").handle(async (_, job) => {
  try {
    await job.step("card", () => {
      console.log("card");
      throw new CardDeclined("no", { cause: new DOMException("slow", "TimeoutError") });
    });
  } catch (error) {
    if (error instanceof Unrelated || !(error instanceof CardDeclined && error instanceof Dead)) throw error;
    console.log(error.describe(), error.isFinal, error.cause instanceof DOMException);
    await job.step("invoice", () => console.log("invoice"));
  }
  await job.waitFor("paid").finally(() => done.abort());
});
await work(jobs, [handler], { signal: done.signal });
