// Tells a job about the races of its handler. A race of async functions cannot be seen from the steps inside them.

import type { Log } from "../common.js";
import { currentCall } from "../worker/call-context.js";
import { currentPlace } from "../worker/steps/place.js";
import { patch } from "./install.js";

let isWatching = false;

export function watchRaces(log: Log): void {
  if (isWatching) return;
  isWatching = true;
  for (const name of ["race", "any"] as const) {
    patch(Promise as Record<typeof name, (members: never) => Promise<unknown>>, name, log, (original) => {
      return function (this: unknown, members) {
        const race = original.call(this, members);
        if (!currentPlace.getStore()?.inside) currentCall.getStore()?.jobs[0]?.noteRace(race, members);
        return race;
      };
    });
  }
}
