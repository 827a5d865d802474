// Derives the JSON to store from a value and its schema: without the keys that the schema removes, and with the
// defaults that it adds.
//
// The schema's output cannot be stored. It need not be JSON, and the reader applies the schema again. A Standard Schema
// only validates, so this file observes which keys it reads, and keeps an edit of the input only if the output stays.

import { andThen, type Eager } from "./eager.js";
import { isObject, isPlain, type JsonOptions, parseValue, tagOf, toJson } from "./json.js";
import { type Issue, keysOf, type Schema, SchemaError, validate } from "./schema.js";

/** The number of key names that are tried one by one. Each costs up to four validations. */
const NAMES_TRIED_MAX = 32;
/** These libraries remove each key that they do not read. Others, such as arktype, pass it on. */
const VENDORS_THAT_REMOVE = ["zod", "valibot"];
/** The outcome of a validation that has failed. */
const REFUSED = Symbol();
/** Almost no schema accepts this value, so it shows whether a key is checked. */
const INVALID = NaN;
/** Stands in for a default object that is no valid input as a whole, so that its members can be fixed one by one. */
const EMPTY = {};

type Members = Record<string, unknown>;
/** Yields values that may be promises, so that a synchronous schema gives a synchronous result. */
type Steps<Value> = Generator<unknown, Value, unknown>;

/** Sets a key of the object at `parent`, or removes it if `value` is undefined. */
interface Edit {
  parent: string;
  key: string;
  value?: unknown;
  /** Whether the object has other values in the output, so that a transform may have put another one in its place. */
  isDoubtful?: boolean;
}

const pathTo = (parent: string, key: string): string => parent + JSON.stringify(key);
const pathOf = ({ parent, key }: Edit): string => pathTo(parent, key);
/** The whole value is treated as a member, because it can have a default too. */
const wrap = (root: unknown): Members => (root === null ? {} : { root });

/** Returns the JSON to store in place of `json`, or throws a `SchemaError` that names `kind` and `part`. */
export function storedForm(
  schema: Schema,
  json: string,
  { kind, part, rules, fixesDefaults }: Subject & { fixesDefaults: boolean },
): Eager<string> {
  const parse = (): unknown => parseValue(`${kind}: ${part}`, json, rules);
  return andThen(validate(schema, parse(), kind, part), (root: unknown) => {
    // A schema may change its argument, so the input is parsed again.
    const input = wrap(parse());
    if (hasSameKeys(input, wrap(root ?? null))) return json;
    return andThen(drive(reduce(schema, input, { root }, fixesDefaults)), (stored: Members) =>
      stored === input ? json : encode(stored, rules),
    );
  });
}

interface Subject {
  kind: string;
  part: "payload" | "result" | "signal";
  rules: JsonOptions | undefined;
}

/**
 * Like `storedForm`, for a payload that lacks the fields `later`. It has no output, and therefore gets no defaults. A
 * schema's own code may fail because of the absent fields, and so may a rule about the whole payload.
 */
export async function storedPart(schema: Schema, json: string, subject: Subject, later: string[]): Promise<string> {
  const { kind, part, rules } = subject;
  const input = wrap(parseValue(`${kind}: ${part}`, json, rules));
  const issuesOf = async ({ root }: Members): Promise<readonly Issue[] | undefined> => {
    try {
      await validate(schema, root, kind, part);
      return [];
    } catch (error) {
      return error instanceof SchemaError ? error.issues : undefined;
    }
  };
  const isKnown = (issue: Issue): boolean => !!issue.path?.length && !later.includes(keysOf(issue)[0]);
  const reads = new Reads();
  const issues = (await issuesOf(reads.track(edited(input))))?.filter(isKnown);
  if (issues?.length) throw new SchemaError(kind, part, issues, input.root);
  if (!issues || !VENDORS_THAT_REMOVE.includes(Object(schema["~standard"]).vendor)) return json;
  // A custom rule may pass an object on after reading a part of it. It does not report the object's single fields.
  const described = new Set<string>();
  for (const issue of (await issuesOf(edited(input, [], () => INVALID)))?.filter(isKnown) ?? [])
    keysOf(issue).reduce((parent, key) => (described.add(parent), pathTo(parent, key)), pathTo("", "root"));
  const unread = keyEdits(input, undefined).filter((edit) => described.has(edit.parent) && reads.ignores(edit));
  return unread.length === 0 ? json : encode(edited(input, unread), rules);
}

function* reduce(schema: Schema, input: Members, output: Members, fixesDefaults: boolean): Steps<Members> {
  const expected = leavesOf(output);
  let stored = input;
  /** Returns the paths at which the output for `value` differs. */
  function* changesWith(value: Members): Steps<string[] | undefined> {
    const root = yield outputOf(schema, value.root);
    if (root === REFUSED) return undefined;
    const leaves = leavesOf({ root });
    // A part that comes or goes is another change than a new value in it.
    return [...new Set([...expected.keys(), ...leaves.keys()])]
      .filter((at) => expected.get(at) !== leaves.get(at))
      .map((at) => (expected.has(at) === leaves.has(at) ? at : `${at}?`));
  }
  /** Whether the output stays. Unless `isExact`, other parts may differ that do so in each validation, like a time. */
  function* keepsOutput(edits: Edit[], isExact: boolean): Steps<boolean> {
    const changes = yield* changesWith(edited(stored, edits));
    if (!changes?.length || isExact) return changes?.length === 0;
    const own = edits.filter(({ value }) => value !== undefined && value !== EMPTY).map(pathOf);
    const varying = new Set(yield* changesWith(edited(stored)));
    return changes.every((at) => varying.has(at) && !own.some((path) => at.startsWith(path)));
  }
  const invalid = (edits: Edit[]): Edit[] => edits.map((edit) => ({ ...edit, value: INVALID }));

  // Comparing the output also reads the objects that the schema has passed on.
  const reads = new Reads();
  const absent = keyEdits(input, output).filter(({ value }) => value === undefined);
  const hasRun = absent.length > 0 && (yield* changesWith(reads.track(edited(input))));
  const unread = hasRun ? absent.filter((edit) => reads.ignores(edit)) : [];
  if (unread.length > 0 && (yield* keepsOutput(unread, false))) stored = edited(stored, unread);

  // A key that a transform has added is no default, and the schema does not check it.
  let given: Set<string> | undefined;
  const added = (): Edit[] =>
    keyEdits(stored, output).filter(
      ({ key, value, isDoubtful }) =>
        value !== undefined && !(isDoubtful && (given ??= new Set(membersIn(input))).has(memberText(key, value))),
    );
  const groups = fixesDefaults ? byName(added()) : [];
  for (const edits of groups) {
    if (yield* keepsOutput(invalid(edits), false)) continue;
    const empty = edits.map((edit) => ({ ...edit, value: EMPTY }));
    if (yield* keepsOutput(edits, false)) stored = edited(stored, edits);
    else if (edits.every(({ value }) => tagOf(value) === "Object") && (yield* keepsOutput(empty, false))) {
      stored = edited(stored, empty);
      const parents = new Set(edits.map(pathOf));
      groups.push(...byName(added().filter(({ parent }) => parents.has(parent))));
    }
  }

  // Some schemas read a key before they remove it, for example to copy its object.
  const removed = absent.length > 0 ? keyEdits(stored, output).filter(({ value }) => value === undefined) : [];
  for (const edits of removed.length > 0 ? [removed, ...byName(removed)] : []) {
    if (!(yield* keepsOutput(invalid(edits), true)) || !(yield* keepsOutput(edits, true))) continue;
    stored = edited(stored, edits);
    if (edits === removed) break;
  }
  return stored;
}

function drive<Value>(steps: Steps<Value>, sent?: unknown): Eager<Value> {
  const { done, value } = steps.next(sent);
  return done ? value : andThen(value, (next) => drive(steps, next));
}

function outputOf(schema: Schema, value: unknown): Eager<unknown> {
  try {
    const output = andThen(schema["~standard"].validate(value), (checked: { value?: unknown; issues?: unknown }) =>
      checked.issues ? REFUSED : checked.value,
    );
    return output instanceof Promise ? output.catch(() => REFUSED) : output;
  } catch {
    return REFUSED;
  }
}

/** Records the paths that a schema reads. */
class Reads {
  readonly #paths = new Set<string>();
  /** The objects in which the schema has looked up a key. */
  readonly #parents = new Set<string>();

  track<Value>(value: Value, path = ""): Value {
    if (!isObject(value)) return value;
    const read = (key: string | symbol, member?: unknown): unknown => {
      // `await` looks for `then` in any object.
      if (typeof key !== "string" || (key === "then" && !(key in value))) return member;
      this.#parents.add(path);
      this.#paths.add(pathTo(path, key));
      return Object.hasOwn(value, key) ? this.track(member, pathTo(path, key)) : member;
    };
    return new Proxy(value, {
      get: (target, key) => read(key, Reflect.get(target, key)),
      has: (target, key) => (read(key), key in target),
      getOwnPropertyDescriptor(target, key) {
        const own = Reflect.getOwnPropertyDescriptor(target, key);
        return own && { ...own, value: read(key, own.value) };
      },
    });
  }

  /** Whether the schema has looked into an object, but not at this key of it. */
  ignores({ parent, key, value }: Edit): boolean {
    return value === undefined && this.#parents.has(parent) && !this.#paths.has(pathTo(parent, key));
  }
}

function hasSameKeys(input: unknown, output: unknown): boolean {
  if (!isObject(input)) return true;
  const keys = Object.keys(input);
  if (!isObject(output) || keys.length !== Object.keys(output).length) return false;
  return keys.every((key) => Object.hasOwn(output, key) && hasSameKeys(input[key], output[key]));
}

/** Returns the edits that would give the objects of `input` the keys of those in `output`. */
function keyEdits(input: unknown, output: unknown, parent = ""): Edit[] {
  if (!isObject(input)) return [];
  // After a filter, the positions in a list say nothing about which item is which.
  const isShifted = Array.isArray(input) && input.length !== Object(output).length;
  const other = isObject(output) && isPlain(output) && !isShifted ? output : {};
  const inner = Object.keys(input).flatMap((key) => keyEdits(input[key], other[key], pathTo(parent, key)));
  if (Array.isArray(input)) return inner;
  const removed = Object.keys(input).flatMap((key) => (Object.hasOwn(other, key) ? [] : { parent, key }));
  const isDoubtful = Object.keys(input).some((key) => !isObject(input[key]) && input[key] !== other[key]);
  const added = Object.keys(other).flatMap((key) => {
    if (Object.hasOwn(input, key) || other[key] === undefined) return [];
    try {
      const value = parseValue(key, toJson(key, other[key], { bigint: true }), { bigint: true });
      return { parent, key, value, isDoubtful };
    } catch {
      // A default that JSON cannot represent is left to the reader.
      return [];
    }
  });
  return [...removed, ...added, ...inner];
}

const memberText = (key: string, value: unknown): string => key + toJson(key, value, { bigint: true });

/** Describes the members at all depths, to recognise a value that a transform has moved. */
const membersIn = (value: unknown): string[] =>
  Object.entries(isObject(value) ? value : {}).flatMap(([key, inner]) => [memberText(key, inner), ...membersIn(inner)]);

/** Groups edits, so that the elements of a list are tried together. */
function byName(edits: Edit[]): Edit[][] {
  const groups = new Map<string, Edit[]>();
  for (const edit of edits) {
    const name = pathTo(edit.parent.replace(/"\d+"/g, ""), edit.key);
    if (!groups.get(name)?.push(edit)) groups.set(name, [edit]);
  }
  return [...groups.values()].slice(0, NAMES_TRIED_MAX);
}

/** Returns a deep copy with these edits, in which `leaf` has converted the values that are not objects. */
function edited(input: Members, edits: Edit[] = [], leaf = (value: unknown): unknown => value): Members {
  const changes = new Map<string, Map<string, unknown>>();
  for (const { parent, key, value } of edits) changes.set(parent, (changes.get(parent) ?? new Map()).set(key, value));
  const copy = (value: unknown, path: string): unknown => {
    if (!isObject(value)) return leaf(value);
    if (Array.isArray(value)) return value.map((item, index) => copy(item, pathTo(path, String(index))));
    const members = [...new Map([...Object.entries(value), ...(changes.get(path) ?? [])])];
    return Object.fromEntries(
      members.flatMap(([key, member]) => (member === undefined ? [] : [[key, copy(member, pathTo(path, key))]])),
    );
  };
  return copy(input, "") as Members;
}

/** Describes an output by path. A function or an instance may hide a state, so it equals no other. */
function leavesOf(output: Members): Map<string, unknown> {
  const [leaves, seen] = [new Map<string, unknown>(), new Set<unknown>()];
  const visit = (value: unknown, path: string): unknown => {
    if (!isObject(value)) return leaves.set(path, typeof value === "function" ? Symbol() : value);
    const type = tagOf(value);
    if (type === "Date") return leaves.set(path, `Date ${Number(value)}`);
    const isCollection = type === "Map" || type === "Set";
    leaves.set(path, isCollection || isPlain(value) ? `[${type}]` : Symbol());
    if (seen.has(value) || ArrayBuffer.isView(value)) return;
    seen.add(value);
    for (const [key, member] of Object.entries(isCollection ? [...(value as unknown as Set<unknown>)] : value))
      visit(member, pathTo(path, key));
    return;
  };
  visit(output, "");
  return leaves;
}

/** The input has passed the rules, and only a default can need a conversion. */
function encode({ root }: Members, rules: JsonOptions | undefined): string {
  return toJson("the value", root, { bigint: rules?.bigint });
}
