// Notices sockets and timers that several calls may use, as in a pool of database connections.
//
// The callbacks of a socket run in the context of the call that has opened it, whichever call they serve.

import { executionAsyncResource } from "node:async_hooks";
import { Socket } from "node:net";
import { type CallContext, currentCall, socketBorrowers } from "./call-context.js";

/** The call that has written to each socket first. */
const openers = new WeakMap<Socket, CallContext>();
let isWatching = false;

/** The origin of a callback. A `connection` is one of the network that carries no request of `node:http`. */
type Source = "connection" | "interval" | "timer" | "other";

const IS_BUN = "bun" in process.versions;
/** In Bun, the last error that has left a wrapped callback. */
let failure: { thrown: unknown; source: Source } | undefined;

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
  if (IS_BUN) wrapSources();
}

/** Bun does not reveal the resource of a callback, so the callbacks record their source when they throw. */
function wrapSources(): void {
  const { emit } = Socket.prototype;
  Socket.prototype.emit = function (this: Socket, ...args: unknown[]): boolean {
    return recording("_httpMessage" in this ? "other" : "connection", () => Reflect.apply(emit, this, args));
  };
  for (const [name, source] of [["setTimeout", "timer"], ["setImmediate", "timer"], ["setInterval", "interval"]] as const) {
    const apply = (start: typeof setTimeout, self: unknown, [callback, ...rest]: unknown[]): unknown => {
      const wrapped = function (this: unknown, ...args: unknown[]): unknown {
        return recording(source, () => Reflect.apply(callback as () => unknown, this, args));
      };
      return Reflect.apply(start, self, [typeof callback === "function" && currentCall.getStore() ? wrapped : callback, ...rest]);
    };
    Reflect.set(globalThis, name, new Proxy(globalThis[name], { apply }));
  }
}

function recording<Value>(source: Source, run: () => Value): Value {
  try {
    return run();
  } catch (thrown) {
    failure = { thrown, source };
    throw thrown;
  }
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

/** Returns whether the running callback, which has the context of `call` and has thrown this, may work for another call. */
export function mayServeAnotherCall(call: CallContext, thrown: unknown): boolean {
  const source = IS_BUN ? (failure && failure.thrown === thrown ? failure.source : "other") : sourceOf(executionAsyncResource());
  failure = undefined;
  // A later call can add a callback to a subscription or an interval without any trace.
  if (!call.isLatest && (source === "connection" || source === "interval")) return true;
  // Streams and drivers pass on their data and errors with `nextTick`, but not with timers.
  return call.lendsSocket && source !== "timer" && source !== "interval";
}

function sourceOf(resource: object): Source {
  const type = resource.constructor?.name;
  if (type === "Timeout" || type === "Immediate") return Reflect.get(resource, "_repeat") ? "interval" : "timer";
  if (type !== "TCP" && type !== "TLSWrap") return "other";
  const socket = Object.getOwnPropertySymbols(resource).map((key) => Reflect.get(resource, key)).find((value) => value instanceof Socket);
  return socket && "_httpMessage" in socket ? "other" : "connection";
}
