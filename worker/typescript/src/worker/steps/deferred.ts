// Records that a replay needs only if the run goes on. They are saved before anything else begins or is stored.

import { isWithin, type Operation } from "./place.js";
import type { StepRun } from "./run.js";

export class DeferredRecords {
  readonly #run: StepRun;
  readonly #due = new Map<string, { operation: Operation; json: () => string }>();
  #saving: Promise<void> | undefined;

  constructor(run: StepRun) {
    this.#run = run;
  }

  get isEmpty(): boolean {
    return this.#due.size === 0 && !this.#saving;
  }

  /** `json` is called at the save, because the handler's reaction can add to the record. */
  add(operation: Operation, name: string, json: () => string): void {
    this.#due.set(name, { operation, json });
  }

  /** Drops the records of a step, a turn or the whole handler that has ended, unless they are already saved. */
  drop(outer?: Operation): void {
    for (const [name, { operation }] of this.#due) if (!outer || isWithin(operation, outer)) this.#due.delete(name);
  }

  async flush(): Promise<void> {
    while (!this.isEmpty) await (this.#saving ??= this.#saveAll().finally(() => (this.#saving = undefined)));
  }

  async #saveAll(): Promise<void> {
    // The handler may be about to end, which drops the records.
    await this.#run.until(() => true);
    for (const [name, record] of this.#due) {
      if (!this.#run.job.isInterrupted) await this.save(record.operation, name, record.json());
      if (this.#due.get(name) === record) this.#due.delete(name);
    }
  }

  /** Saves a record at once, and returns its time. It is no progress, so the job keeps its attempts. */
  async save(operation: Operation, name: string, json: string): Promise<number | undefined> {
    const run = this.#run;
    run.checked(() => run.values.checkRoom("steps", name));
    run.order.hasBranches = true;
    const at = await run.order.save(operation, name, json, { keepsAttempts: true });
    run.values.set(name, { state: "saved", json });
    return at;
  }
}
