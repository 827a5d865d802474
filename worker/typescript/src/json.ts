// Encodes payloads and results, and refuses the values that `JSON.stringify` would change silently.

/** Encodes `value` as JSON; `undefined` becomes `null`. A `TypeError` names the field, beginning with `name`. */
export function toJson(name: string, value: unknown): string {
  if (value === undefined) return "null";
  check(value, [name], []);
  return JSON.stringify(value);
}

function check(given: unknown, path: (string | number)[], parents: unknown[]): void {
  const refuse = (what: string): never => {
    throw new TypeError(`${path.join(".")} is ${what}, which JSON cannot represent`);
  };
  if (given instanceof Date && Number.isNaN(given.getTime())) refuse("an invalid Date");
  if (ArrayBuffer.isView(given)) refuse("binary data");
  const custom = (given as { toJSON?: unknown } | null | undefined)?.toJSON;
  const value: unknown = typeof custom === "function" ? custom.call(given) : given;
  if (value === null || typeof value === "string" || typeof value === "boolean") return;
  if (typeof value === "number") return Number.isFinite(value) ? undefined : refuse(String(value));
  if (value === undefined) refuse("undefined");
  // Unlike `instanceof`, the tag also identifies objects of another realm, as test runners create them.
  const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (type === "WorkflowNode") {
    throw new TypeError(`${path.join(".")} is a node of a workflow, which can only be the whole payload or a top-level field in add() of its workflow`);
  }
  if (type !== "Object" && type !== "Array") refuse(`of the type ${type}`);
  if (parents.includes(given)) refuse("a circular reference");
  parents.push(given);
  for (const [key, member] of Array.isArray(value) ? value.entries() : Object.entries(value as object)) {
    // An undefined property is left out, and reads the same afterwards. In an array it would become null.
    if (member === undefined && type === "Object") continue;
    path.push(key);
    check(member, path, parents);
    path.pop();
  }
  parents.pop();
}

/** Returns the size of `text` in UTF-8. */
export function byteLength(text: string): number {
  return /[\u0080-\uffff]/.test(text) ? new TextEncoder().encode(text).length : text.length;
}

/** Encodes `fields` with a `payload` that is already JSON. */
export function withPayload(fields: object, payload: string): string {
  return withMember(fields, "payload", payload);
}

/** Encodes `fields` with one more member, whose value is already JSON and whose key needs no escaping. */
export function withMember(fields: object, key: string, json: string): string {
  const members = JSON.stringify(fields).slice(1, -1);
  return `{${members}${members && ","}"${key}":${json}}`;
}
