import { Windlass } from "windlass-queue";
import { z } from "zod";

export const jobs = new Windlass();

export const sendReceipt = jobs.define("send_receipt", {
  payload: z.object({ order: z.int(), to: z.email() }),
  result: z.object({ sentTo: z.string() }),
  queue: "mail",
  maxAttempts: 8,
  retention: "1d",
});
