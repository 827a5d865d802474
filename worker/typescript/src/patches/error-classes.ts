// Makes `instanceof` work for the replayed error of a step. JavaScript cannot find a class by its name, but every
// subclass of `Error` inherits the method with which `instanceof` is evaluated, and passes itself to it.

import type { Log } from "../common.js";
import { patch } from "./install.js";

interface Tests {
  names: string[];
  /**
   * The other classes with one of these names. Each is identified by its position among the tested classes of its name,
   * which is the same in a replay.
   */
  namesakes: string[];
  tested: Set<ErrorConstructor>;
  isReplayed: boolean;
}

const testsByError = new WeakMap<object, Tests>();

/** Returns a list that collects the namesakes of an error's classes, as the handler tests for them. */
export function watchClassTests(error: object, names: string[], log: Log): string[] {
  const tests = testsByError.get(error) ?? { names, namesakes: [], tested: new Set(), isReplayed: false };
  install(error, tests, log);
  return tests.namesakes;
}

/** Makes `error` an instance of the subclasses of `Error` that have these names, apart from the namesakes. */
export function matchByName(error: Error, names: string[], namesakes: string[], log: Log): void {
  install(error, { names, namesakes, tested: new Set(), isReplayed: true }, log);
}

function install(error: object, tests: Tests, log: Log): void {
  testsByError.set(error, tests);
  patch(
    Error as ErrorConstructor & { [Symbol.hasInstance](value: object): boolean },
    Symbol.hasInstance,
    log,
    (original) =>
      function (this: ErrorConstructor, value) {
        return isInstance(this, value, original.call(this, value));
      },
  );
}

function isInstance(type: ErrorConstructor, value: object, inherits: boolean): boolean {
  const tests = testsByError.get(value);
  if (!tests?.names.includes(type.name)) return inherits;
  const { names, namesakes, tested, isReplayed } = tests;
  const id = `${type.name}:${[...tested.add(type)].filter(({ name }) => name === type.name).indexOf(type)}`;
  if (!isReplayed && !inherits && !namesakes.includes(id)) namesakes.push(id);
  if (namesakes.includes(id)) return false;
  // The error gets the methods of the most specific class that has been seen.
  const isMoreSpecific = Object.prototype.isPrototypeOf.call(Object.getPrototypeOf(value), type.prototype);
  if (!inherits && (isMoreSpecific || type.name === names[0])) Reflect.setPrototypeOf(value, type.prototype);
  return true;
}
