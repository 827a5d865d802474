// Repeats the server's checks of a job, because the server can refuse a row of the outbox only after the caller has
// committed, and the fake has no server. Where a rule is not repeated exactly, the check here is the more lenient one.

import { quote, text, texts, wholeNumber } from "./check.js";
import { type Duration, milliseconds, parseDuration } from "./duration.js";
import { byteLength, isObject, type JsonOptions, toJson } from "./json.js";
import { sum } from "./lists.js";

// These limits are those of `core/protocol/src/limits.rs`.
export const DELAY_MS_MAX = 10 * 366 * 86_400_000;
export const UNIQUE_KEY_BYTES_MAX = 1_024;
const KIND_BYTES_MAX = 255;
const GROUP_BYTES_MAX = 128;
const TAGS_MAX = 32;
const TAG_BYTES_MAX = 128;
const LABELS_MAX = 8;
const LABEL_BYTES_MAX = 64;
const HEADERS_MAX = 32;
const HEADERS_BYTES_MAX = 8 * 1024;
const BACKOFF_LIST_MAX = 64;
export const STEP_NAME_BYTES_MAX = 128;
const SERIES_NAME_BYTES_MAX = 100;
const STEP_VALUE_BYTES_MAX = 4 * 1024 * 1024;

export const REDELIVER_HEADER = "windlass-redeliver";
export const PAYLOAD_DIGEST_HEADER = "windlass-payload-digest";
export const LIVE_LOG_HEADER = "windlass-live-log";

const BLANK = String.raw`[\s\x85\xad\u200b-\u200f\u202a-\u202e\u2060]`;
/** The lookbehind keeps the search linear if a name has a long run of blanks. */
const OUTER_BLANKS = new RegExp(`^${BLANK}+|(?<!${BLANK})${BLANK}+$`, "g");
const INVISIBLE = /[\xad\u200b\u2060\ufeff]/;
const CONTROL = /\p{Cc}/u;
/**
 * A duration in a backoff, without blanks. The server knows more units than this package, and a bare number is seconds.
 */
const WAIT =
  /^(\+?\d+|([\d.]+(nanos|[num]sec|[nuµm]?s|millis|(sec|second|min|minute|hr|hour|day|wk|week|month|yr|year)s?|[mhdwy]))+)$/;

/** Returns `value` if it is valid Unicode text of `min` to `max` bytes. */
export function sizedText(name: string, value: string, min: number, max: number): string {
  const bytes = byteLength(text(name, value));
  if (!value.isWellFormed()) throw new TypeError(`${name} contains half of a surrogate pair`);
  if (bytes < min || bytes > max) throw new TypeError(`${name} must have ${min} to ${max} bytes, not ${bytes}`);
  return value;
}

/** Returns a name without the blanks that the server removes. */
export const storedName = (value: string): string => value.replace(OUTER_BLANKS, "");

function checkedName(name: string, value: string, min: number, max: number, forbidden = INVISIBLE): string {
  const trimmed = sizedText(name, storedName(text(name, value)), min, max);
  const [character] = INVISIBLE.exec(trimmed) ?? forbidden.exec(trimmed) ?? [];
  if (character === undefined) return trimmed;
  const code = character.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0");
  throw new TypeError(`${name} is ${quote(trimmed)}, but must not contain ${quote(character)} (U+${code})`);
}

function list(name: string, value: readonly string[], max: number): readonly string[] {
  if (value.length > max) throw new TypeError(`${name} has ${value.length} entries, but the limit is ${max}`);
  return value;
}

/** Only an AMQP client can create a queue whose name is not plain, so such a name must be in `declared`. */
export function checkQueue(queue: string, declared: readonly string[] = []): void {
  if (declared.includes(queue) || (/^[\w.:/@-]{1,128}$/.test(queue) && !/^(\.\.?$|windlass\.deleted\.)/.test(queue)))
    return;
  throw new TypeError(
    `queue is ${quote(queue)}; use up to 128 ASCII letters, digits and _.:/@- and no reserved name, ` +
      "or list it in declaredQueues if an AMQP client has declared it",
  );
}

export const kindName = (name: string, value: string): string => checkedName(name, value, 1, KIND_BYTES_MAX, CONTROL);

export const groupName = (name: string, value: string): string => checkedName(name, value, 0, GROUP_BYTES_MAX, CONTROL);

export function workflowName(name: string): string {
  if (/^(?!\.\.?$)[\w.:@-]{1,160}$/.test(text("the name of a workflow", name))) return name;
  throw new TypeError(`the name of a workflow is ${quote(name)}; use 1 to 160 ASCII letters, digits and _.:@-`);
}

export function nodeName(name: string): string {
  if (!/^(\d+|\.\.?)$|[/\p{Cc}]/u.test(sizedText("the name of a node", name, 1, KIND_BYTES_MAX))) return name;
  throw new TypeError(
    `the name of a node is ${quote(name)}, but must not be a number, "." or "..", or contain "/" or control characters`,
  );
}

export function stepName(name: string): string {
  if (!/^\.\.?$|\p{Cc}/u.test(sizedText("the name of a step or signal", name, 1, STEP_NAME_BYTES_MAX))) return name;
  throw new TypeError(
    `the name of a step or signal is ${quote(name)}, but must not be "." or "..", or contain control characters`,
  );
}

/** The server appends a number to the name of a series. */
export function seriesName(name: string): string {
  return stepName(sizedText("the name of a series", name, 1, SERIES_NAME_BYTES_MAX));
}

/** Encodes the value of a step or signal. */
export function stepValue(name: string, value: unknown, rules?: JsonOptions): string {
  const json = toJson(`${name}: value`, value, rules);
  const bytes = byteLength(json);
  if (bytes > STEP_VALUE_BYTES_MAX)
    throw new TypeError(`${name}: the value has ${bytes} bytes, but the limit is 4 MiB; store the data elsewhere`);
  return json;
}

export function tagNames(name: string, value: readonly string[]): readonly string[] {
  return list(
    name,
    texts(name, value)
      .map((tag) => checkedName(`a tag in ${name}`, tag, 0, TAG_BYTES_MAX))
      .filter(Boolean),
    TAGS_MAX,
  );
}

export function labelNames(name: string, value: readonly string[]): readonly string[] {
  return list(name, texts(name, value), LABELS_MAX).map((label) =>
    checkedName(`a label in ${name}`, label, 1, LABEL_BYTES_MAX, /[,\s\p{Cc}]/u),
  );
}

/** Converts a duration of `min` milliseconds to ten years. */
export function boundedDuration(name: string, value: Duration, min = 0): number {
  return wholeNumber(`${name} in milliseconds`, milliseconds(name, value), min, DELAY_MS_MAX);
}

/** `stored` has the values of the options that the server stores as headers, which count towards the limits. */
export function checkHeaders(
  given: Readonly<Record<string, string>>,
  stored: Record<string, string | undefined>,
): void {
  const sizes: number[] = [];
  for (const [key, value] of Object.entries(given)) {
    const name = checkedName("the name of a header", key, 0, HEADERS_BYTES_MAX);
    const bytes = byteLength(sizedText(`headers.${key}`, value, 0, Infinity));
    // The server's own headers have separate limits.
    if (!name.startsWith("windlass-")) sizes.push(byteLength(name) + bytes);
  }
  for (const [option, value] of Object.entries(stored)) if (value) sizes.push(byteLength(`windlass-${option}${value}`));
  if (sizes.length > HEADERS_MAX || sum(sizes) > HEADERS_BYTES_MAX) {
    throw new TypeError(
      `a job may have ${HEADERS_MAX} headers of ${HEADERS_BYTES_MAX} bytes in total; group, needs and unique count too`,
    );
  }
}

/** Returns whether the server surely accepts these headers. Unlike `checkHeaders`, it errs on the strict side. */
export function fitsHeaders(headers: Record<string, string>): boolean {
  const sizes = Object.entries(headers).map(([name, value]) => byteLength(name + value));
  return sizes.length <= HEADERS_MAX && sum(sizes) <= HEADERS_BYTES_MAX;
}

export function backoff(name: string, value: string): string {
  if (typeof value === "string" && isBackoff(value)) return value;
  throw new TypeError(
    `${name} must be text such as "fixed:5s", "list:1s,5s,1m" (up to ${BACKOFF_LIST_MAX} delays) or "exp:1s:2:1h~20" ` +
      "(first delay, factor from 1 to 100, longest delay, jitter up to 100 %)",
  );
}

function isBackoff(value: string): boolean {
  const [, form, rest = "", jitter = "0"] = /^(fixed|exp|list):([^~]*)(?:~\+?(\d+)%*)?$/.exec(value) ?? [];
  const isWait = (wait: string): boolean => WAIT.test(wait.replace(OUTER_BLANKS, "").replace(/[\s"']/g, ""));
  if (form === undefined || Number(jitter) > 100) return false;
  if (form !== "exp")
    return rest.split(",").length <= (form === "list" ? BACKOFF_LIST_MAX : 1) && rest.split(",").every(isWait);
  const parts = rest.split(":");
  const [first, factor, longest] = parts;
  if (parts.length !== 3 || !isWait(first) || !isWait(longest)) return false;
  return Number(factor) >= 1 && Number(factor) <= 100 && !(parseDuration(longest) < parseDuration(first));
}

/** Refuses paths of a unique key that would give unrelated jobs the same key. `json` is the payload. */
export function checkUniquePaths(paths: readonly string[], json: string): void {
  const payload: unknown = JSON.parse(json);
  const missing = paths.filter((path) => resolvePath(payload, path).values.length === 0);
  const misspelt = missing.find((path) => /[[\]]|^[./\s]|[.\s]$|\.\.|^$/.test(path));
  if (misspelt !== undefined)
    throw new TypeError(`unique.by has the path ${quote(misspelt)}; write paths as items.0.sku`);
  if (missing.length > 0 && missing.length === paths.length) {
    throw new TypeError(
      `unique.by: the payload has no value at ${paths.join(", ")}; correct the path, or send the value as null`,
    );
  }
}

/** Returns the values at a path of a unique key, and the path that was used, which may lack a prefix like `args.`. */
export function resolvePath(payload: unknown, path: string): { path: string; values: unknown[] } {
  const values = selectLiteralPath(payload, path);
  if (values.length > 0) return { path, values };
  const rest = path.replace(/^(args|payload|\$)\./, "");
  return { path: rest, values: selectLiteralPath(payload, rest) };
}

function selectLiteralPath(payload: unknown, path: string): unknown[] {
  const member = (value: unknown, key: string): unknown[] =>
    isObject(value) && !Array.isArray(value) && Object.hasOwn(value, key) ? [value[key]] : [];
  const children = (value: unknown, part: string): unknown[] => {
    if (!Array.isArray(value)) return member(value, part);
    return /^\+?\d+$/.test(part)
      ? value.slice(Number(part), Number(part) + 1)
      : value.flatMap((element) => member(element, part));
  };
  return path.split(".").reduce((found, part) => found.flatMap((value) => children(value, part)), [payload]);
}
