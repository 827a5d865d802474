// @ts-check
/** Formats times in the user's language and time zone. The tooltip always has the exact time. */

const page = document.documentElement.lang || "en";
/** The user's regional variant of the page's language, which determines the order of day and month. */
const lang = navigator.languages.find((tag) => tag.split("-")[0] === page.split("-")[0]) ?? page;
const relative = new Intl.RelativeTimeFormat(lang, { numeric: "always", style: "narrow" });
/** @type {Intl.DateTimeFormatOptions} */
const PLAN = { weekday: "short", month: "short", day: "numeric", hour: "2-digit", minute: "2-digit" };
const clock = new Intl.DateTimeFormat(lang, { hour: "2-digit", minute: "2-digit" });
const weekClock = new Intl.DateTimeFormat(lang, { weekday: "short", hour: "2-digit", minute: "2-digit" });
const day = new Intl.DateTimeFormat(lang, { month: "short", day: "numeric" });
/** @type {Intl.DateTimeFormatOptions} */
const EXACT = { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit" };
const exact = [new Intl.DateTimeFormat(lang, EXACT), new Intl.DateTimeFormat(lang, { ...EXACT, year: "numeric" })];
const full = new Intl.DateTimeFormat(lang, {
  year: "numeric", month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit",
  fractionalSecondDigits: 3, timeZoneName: "short",
});
/** @type {[Intl.RelativeTimeFormatUnit, number][]} */
const UNITS = [["day", 86_400], ["hour", 3_600], ["minute", 60], ["second", 1]];

const [now, here] = [document.body.dataset.now ?? "now", document.body.dataset.here ?? "here"];

export function start() {
  write(document);
  setInterval(() => {
    if (!document.hidden) write(document);
  }, 1000);
}

/** Formats every time within an element. @param {ParentNode} root */
export function write(root) {
  for (const element of root.querySelectorAll("time[data-time]")) one(/** @type {HTMLTimeElement} */ (element));
  for (const [name, format] of Object.entries({ "data-clock": clock, "data-day": day })) {
    for (const label of root.querySelectorAll(`[${name}]`)) {
      const text = format.format(Number(label.getAttribute(name)));
      if (label.textContent !== text) label.textContent = text;
    }
  }
}

/** Formats a time to the second. @param {number} at milliseconds since the epoch */
export function moment(at) {
  return exact[0].format(at);
}

/** @param {HTMLTimeElement} element */
function one(element) {
  const at = Date.parse(element.dateTime);
  if (Number.isNaN(at)) return;
  const how = element.dataset.time;
  const otherYear = Number(new Date(at).getFullYear() !== new Date().getFullYear());
  const text = how === "exact" ? `${exact[otherYear].format(at)} · ${ago(at).replaceAll(" ", "\u00a0")}`
    : how === "plan" ? planned(at, otherYear ? { ...PLAN, year: "numeric" } : PLAN, element.dataset.zone)
    : how === "since" ? length(Date.now() - at)
    : ago(at);
  if (element.textContent !== text) element.textContent = text;
  if (element.dataset.written !== element.dateTime) {
    element.dataset.written = element.dateTime;
    element.title = full.format(at);
  }
}

/**
 * Formats a firing in the schedule's time zone, and also in the user's zone if that differs.
 * @param {number} at @param {Intl.DateTimeFormatOptions} parts @param {string} [zone]
 */
function planned(at, parts, zone) {
  const mine = new Intl.DateTimeFormat(lang, parts).format(at);
  if (!zone) return `${mine} · ${ago(at)}`;
  try {
    const there = new Intl.DateTimeFormat(lang, { ...parts, timeZone: zone }).format(at);
    return there === mine ? `${mine} · ${ago(at)}` : `${there} · ${weekClock.format(at)} ${here}`;
  } catch {
    // The server knows a zone that this browser does not.
    return `${mine} · ${ago(at)}`;
  }
}

/** @param {number} at milliseconds since the epoch */
function ago(at) {
  const seconds = Math.round((at - Date.now()) / 1000);
  for (const [unit, size] of UNITS) {
    if (Math.abs(seconds) >= size) return relative.format(Math.trunc(seconds / size), unit);
  }
  return now;
}

/** Formats a duration. A negative value, caused by clock skew, counts as zero. @param {number} ms */
function length(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const two = (/** @type {number} */ n) => String(n).padStart(2, "0");
  const [h, m, s] = [Math.floor(seconds / 3600), Math.floor(seconds / 60) % 60, seconds % 60];
  return h > 0 ? `${h}:${two(m)}:${two(s)}` : `${m}:${two(s)}`;
}
