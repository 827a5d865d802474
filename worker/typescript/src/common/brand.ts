// Makes `instanceof` work between copies of this package, which bundlers and nested dependencies create.

/**
 * Makes `instanceof type` true for the instances of every class that has this `name` in any copy. Call it in a static
 * block of the class. A subclass that does not call it keeps the ordinary `instanceof`.
 */
export function brand(type: { prototype: object }, name: string): void {
  const key = Symbol.for(`windlass-queue.${name}`);
  Object.defineProperty(type.prototype, key, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      if (this !== type) return Object.getPrototypeOf(type)[Symbol.hasInstance].call(this, value);
      return typeof value === "object" && value !== null && key in value;
    },
  });
}
