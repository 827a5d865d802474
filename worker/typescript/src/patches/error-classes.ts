// Makes `instanceof` work for the replayed error of a step. JavaScript cannot find a class by its name, but every
// subclass of `Error` inherits the method with which `instanceof` is evaluated, and passes itself to it.

import type { Log } from "../common.js";
import { patch } from "./install.js";

const classNames = new WeakMap<object, string[]>();

/** Makes `error` an instance of the subclasses of `Error` that have these names. */
export function matchByName(error: Error, names: string[], log: Log): void {
  classNames.set(error, names);
  patch(
    Error as ErrorConstructor & { [Symbol.hasInstance](value: object): boolean },
    Symbol.hasInstance,
    log,
    (original) =>
      function (this: ErrorConstructor, value) {
        if (original.call(this, value)) return true;
        if (!classNames.get(value)?.includes(this.name)) return false;
        // The error gets the methods of the most specific class that has been seen.
        if (Object.prototype.isPrototypeOf.call(Object.getPrototypeOf(value), this.prototype))
          Reflect.setPrototypeOf(value, this.prototype);
        return true;
      },
  );
}
