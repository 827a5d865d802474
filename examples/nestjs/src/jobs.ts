import { Windlass } from "windlass-queue";
import { z } from "zod";

export const jobs = new Windlass();

export const sendReceipt = jobs.define("send_receipt", {
  payload: z.object({ order: z.int() }),
  result: z.string(),
  queue: "mail",
  retention: "1d",
});
