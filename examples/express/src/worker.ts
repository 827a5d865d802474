import { work } from "windlass-queue/worker";
import { handlers } from "./handlers.js";
import { jobs } from "./jobs.js";

await work(jobs, handlers, { concurrency: 20 });
