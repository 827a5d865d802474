import assert from "node:assert/strict";
import { test } from "node:test";
import { milliseconds, parseRate } from "../dist/common/duration.js";
import { findEndpoint } from "../dist/transport/endpoint.js";
import { toJson } from "../dist/common/json.js";
import { bytes } from "../dist/common/size.js";
import { topicMatches } from "../dist/worker/router.js";
import { range, seeded } from "./support/server.js";

const random = seeded(1);
const pick = (items) => items[random(items.length)];
const some = (most, make) => range(random(most + 1)).map(make);

test("a duration is the sum of its parts, and a rate has it as its window", () => {
  const units = Object.entries({
    ms: 1,
    s: 1e3,
    sec: 1e3,
    m: 6e4,
    min: 6e4,
    minutes: 6e4,
    h: 36e5,
    d: 864e5,
    week: 6048e5,
  });
  for (let round = 0; round < 2_000; round++) {
    const parts = range(1 + random(3)).map(() => [1 + random(500), ...pick(units)]);
    const text = parts.map(([count, unit]) => `${count}${pick(["", " "])}${unit}`).join(pick(["", " "]));
    const total = parts.reduce((sum, [count, , ms]) => sum + count * ms, 0);
    assert.equal(milliseconds("delay", ` ${text}\n`), total, text);
    assert.deepEqual(parseRate(`7 / ${text}`), { starts: 7, per_ms: total }, text);
  }
  assert.deepEqual([milliseconds("delay", "1.5h"), parseRate("100/min").per_ms], [5_400_000, 60_000]);
  for (const bad of ["", "30", "1M", "-1s", "1s!", "s", "1,5s", "五秒", NaN, Infinity, null])
    assert.throws(() => milliseconds("delay", bad), /^TypeError: delay is/);
  for (const bad of ["100", "100/", "/s", "100/0s", "1.5/s", "100/M", 100])
    assert.throws(() => parseRate(bad), /^TypeError: rate is/);
});

test("a size is a multiple of a power of 1,024", () => {
  for (let round = 0; round < 1_000; round++) {
    const [count, power] = [random(4_000) / 2, 1 + random(4)];
    const text = ` ${count}${pick(["", " "])}${pick([" KMGT", " kmgt"])[power]}${pick(["", "B", "b", "iB"])}\n`;
    assert.equal(bytes("size", text), count * 1024 ** power, text);
  }
  assert.deepEqual([bytes("size", 0), bytes("size", "7 B")], [0, 7]);
  for (const bad of ["", "GiB", "-1", "1,5G", "1iB", "1PiB", "99999T", "一", -1, NaN, true])
    assert.throws(() => bytes("size", bad), /^TypeError: size is/);
});

test("random text is either a valid duration, size, rate or URL, or a TypeError", () => {
  const pieces = [
    "1",
    "0",
    "99999999999",
    ".",
    "s",
    "m",
    "h",
    " ",
    "/",
    ":",
    "-",
    ",",
    "http://",
    "[",
    "秒",
    "\n",
    "?",
    "@",
  ];
  const checks = [
    (text) => Number.isSafeInteger(milliseconds("delay", text)),
    (text) => Number.isSafeInteger(bytes("size", text)),
    (text) => parseRate(text).per_ms > 0,
    (url) => findEndpoint({ url }).urls.every((base) => new URL(`${base}/api/v1`).pathname.endsWith("/api/v1")),
  ];
  for (let round = 0; round < 10_000; round++) {
    const text = some(6, () => pick(pieces)).join("");
    for (const check of checks) {
      try {
        assert.ok(check(text), JSON.stringify(text));
      } catch (error) {
        if (!(error instanceof TypeError && /; (give|write|set) /.test(error.message))) throw error;
      }
    }
  }
});

test("a value either survives JSON unchanged or is refused", () => {
  const leaves = [null, true, 0, 1.5, "", "语\0", NaN, -Infinity, 1n, new Map(), /a/, Symbol("a"), new Uint8Array(1)];
  const members = (depth) => some(3, () => value(depth - 1));
  const value = (depth) =>
    [() => pick(leaves), () => members(depth), () => ({ ...members(depth) })][depth ? random(3) : 0]();
  let accepted = 0;
  for (let round = 0; round < 5_000; round++) {
    const given = value(3);
    try {
      assert.deepEqual(JSON.parse(toJson("payload", given)), given);
      accepted++;
    } catch (error) {
      if (!(error instanceof TypeError && error.message.startsWith("payload"))) throw error;
    }
  }
  assert.ok(accepted > 1_000);
  const shared = { n: 1 };
  assert.equal(toJson("payload", [shared, shared, new Date(0)]), '[{"n":1},{"n":1},"1970-01-01T00:00:00.000Z"]');
});

test("topics match as their regular expressions do", () => {
  for (let round = 0; round < 5_000; round++) {
    const topic = range(1 + random(4)).map(() => pick(["a", "b", "*", "#"]));
    const key = some(4, () => pick(["a", "b"]));
    const expression = new RegExp(`^${topic.map((word) => ({ "*": ".", "#": ".*" })[word] ?? word).join("")}$`);
    assert.equal(topicMatches(topic.join("."), key.join(".")), expression.test(key.join("")), `${topic} ${key}`);
  }
});
