// Lets the workers of one process share a port for probes. The network thread of the oldest one serves it.

import { sharedValue } from "../common.js";
import type { ProbeAddress } from "./protocol.js";

interface Member {
  /** Its only element is 1 while the worker is ready. */
  readiness: Int32Array;
  /** Makes the worker's thread listen, and gives it the readiness of the other workers. */
  serve(others: Int32Array[]): void;
}

const membersByAddress = sharedValue("probes", new Map<string, Member[]>());

/**
 * Adds a worker to those that share a port. Returns a function that removes it. Call that once the worker's
 * thread has ended, because the next worker can listen only when the port is free.
 */
export function shareProbes({ host, port }: ProbeAddress, member: Member): () => void {
  const address = `${host}:${port}`;
  const update = (members: Member[]): void => {
    membersByAddress.set(address, members);
    members[0]?.serve(members.slice(1).map(({ readiness }) => readiness));
  };
  const members = (): Member[] => membersByAddress.get(address) ?? [];
  update([...members(), member]);
  return () => update(members().filter((other) => other !== member));
}
