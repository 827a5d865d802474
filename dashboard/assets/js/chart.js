// @ts-check
/** Shows the values of a chart's column next to the pointer. */
import { moment } from "./time.js";

/** The distance between the pointer and the tooltip, in pixels. */
const GAP_PX = 14;

export function start() {
  const tip = document.getElementById("tip");
  if (!tip) return;
  /** @type {PointerEvent | undefined} */
  let pointer;
  document.addEventListener("pointermove", (event) => show(tip, (pointer = event)), { passive: true });
  // An update moves the columns under a pointer that stands still.
  document.addEventListener("patched", () => pointer && !tip.hidden && show(tip, pointer));
  document.addEventListener("scroll", () => (tip.hidden = true), { passive: true });
}

/** @param {HTMLElement} tip @param {PointerEvent} event */
function show(tip, event) {
  const column = document.elementFromPoint(event.clientX, event.clientY)?.closest("[data-tip]");
  tip.hidden = !column;
  if (!column) return;
  const lines = [moment(Number(column.getAttribute("data-at"))), ...(column.getAttribute("data-tip") ?? "").split("\n")];
  tip.replaceChildren(...lines.flatMap(cells));
  const fitsRight = event.clientX + GAP_PX + tip.offsetWidth < document.documentElement.clientWidth;
  const left = fitsRight ? event.clientX + GAP_PX : event.clientX - GAP_PX - tip.offsetWidth;
  tip.parentElement?.setAttribute("x", String(Math.max(0, left)));
  tip.parentElement?.setAttribute("y", String(Math.max(0, event.clientY - tip.offsetHeight / 2)));
}

/** Converts a line to elements. A tab separates a name from its value. @param {string} line @returns {HTMLElement[]} */
function cells(line) {
  const texts = line.split("\t");
  const tags = texts.length === 2 ? ["span", "b"] : ["p"];
  return tags.map((tag, index) => Object.assign(document.createElement(tag), { textContent: texts[index] }));
}
