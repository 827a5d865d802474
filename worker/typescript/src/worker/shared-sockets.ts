// Notices sockets and timers that several calls may use, as in a pool of database connections.
//
// The callbacks of a socket run in the context of the call that has opened it, whichever call they serve.

import { executionAsyncResource } from "node:async_hooks";
import { Socket } from "node:net";
import { type CallContext, currentCall, socketBorrowers } from "./call-context.js";

/** The call that has written to each socket first. */
const openers = new WeakMap<Socket, CallContext>();
let isWatching = false;

/** Node has no event for a write. The wrapper stays, because another library may wrap it in turn. */
export function watchSockets(): void {
  if (isWatching) return;
  isWatching = true;
  const { write } = Socket.prototype;
  Socket.prototype.write = function (this: Socket, ...args: unknown[]): boolean {
    const call = currentCall.getStore();
    if (call) recordUse(this, call);
    return Reflect.apply(write, this, args);
  };
}

function recordUse(socket: Socket, call: CallContext): void {
  // Nothing is read from the first two, and `node:http` gives each request on a socket its own context.
  if (socket === process.stdout || socket === process.stderr || "_httpMessage" in socket) return;
  const opener = openers.get(socket);
  if (!opener) openers.set(socket, call);
  // A call that has ended only flushes what it has left, or writes for another one.
  if (!opener || opener === call || call.jobs.length === 0) return;
  opener.lendsSocket = true;
  socketBorrowers.add(call);
}

/** Returns whether the running callback, which has the context of `call`, may work for another call. */
export function mayServeAnotherCall(call: CallContext): boolean {
  const resource = executionAsyncResource();
  // A later call can add a callback to a subscription or an interval without any trace.
  if (!call.isLatest && firesRepeatedly(resource)) return true;
  // Streams and drivers pass on their data and errors with `nextTick`, but not with timers.
  return call.lendsSocket && !["Timeout", "Immediate"].includes(resource.constructor?.name);
}

/** Returns whether a resource is an interval, or a network connection that does not carry a request of `node:http`. */
function firesRepeatedly(resource: object): boolean {
  if ("_repeat" in resource) return Boolean(resource._repeat);
  if (!["TCP", "TLSWrap"].includes(resource.constructor?.name)) return false;
  const socket = Object.getOwnPropertySymbols(resource).map((key) => Reflect.get(resource, key)).find((value) => value instanceof Socket);
  return !(socket && "_httpMessage" in socket);
}
