// @ts-check
/**
 * Keeps the page up to date from a stream of changed fragments. The stream is open only while the page is visible,
 * because a browser allows six connections per host and every hidden tab would hold one.
 */
import { url } from "./base.js";
import { morph } from "./morph.js";
import { write } from "./time.js";

/** @type {EventSource | null} */
let source = null;
let paused = false;
/** How long after a user's action all updates are applied immediately, in milliseconds. */
const ACTED_MS = 3000;
let actedAt = 0;
/** Whether the last pointer was a mouse. After a touch, `:hover` persists and would hold back updates. */
let hovers = false;
/** Updates that are held back because the user is interacting with their rows. @type {Map<string, Element>} */
const waiting = new Map();

export function start() {
  const page = document.body.dataset.live;
  const button = document.getElementById("live");
  if (!page) {
    if (button) button.hidden = true;
    return;
  }
  button?.addEventListener("click", toggle);
  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  window.addEventListener("pagehide", close);
  window.addEventListener("pageshow", () => open());
  document.addEventListener("pointermove", (event) => (hovers = event.pointerType === "mouse"), { passive: true });
  document.getElementById("news")?.addEventListener("click", () => {
    for (const [id, wanted] of waiting) {
      const element = document.getElementById(id);
      if (element) apply(element, wanted);
    }
    told();
  });
  document.addEventListener("acted", () => {
    actedAt = Date.now();
    release();
  });
  setInterval(release, 500);
  open();
}

/** Pauses or resumes live updates. */
export function toggle() {
  paused = !paused;
  if (paused) close();
  else open();
  show();
}

function open() {
  if (source || paused || document.hidden) return;
  const page = document.body.dataset.live ?? "/";
  const address = url(`/live?page=${encodeURIComponent(page)}`);
  source = new EventSource(address);
  source.addEventListener("patch", (event) => patch(event.data));
  source.addEventListener("down", () => down("text"));
  source.addEventListener("gone", () => down("gone"));
  source.addEventListener("up", () => down());
  source.addEventListener("open", () => {
    down();
    show();
  });
  source.addEventListener("error", () => {
    show(true);
    if (!document.body.classList.contains("gone")) down("text");
    // The browser does not retry a refused stream by itself.
    if (source?.readyState === EventSource.CLOSED) {
      close();
      void checkGone(address);
      setTimeout(open, 4000 + Math.random() * 2000);
    }
  });
}

/** Shows that the page's object was deleted while no stream was open. An `EventSource` hides the status. @param {string} address */
async function checkGone(address) {
  const response = await fetch(address).catch(() => null);
  if (response?.status === 404) down("gone");
  // The session has ended, as at a restart. The page then redirects to the sign-in form, which returns here.
  if (response?.status === 401) location.reload();
  await response?.body?.cancel();
}

function close() {
  source?.close();
  source = null;
}

/** @param {string} html */
function patch(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  const wanted = template.content.firstElementChild;
  if (!wanted?.id) return;
  const element = document.getElementById(wanted.id);
  if (!element) return;
  if (isHeld(element)) waiting.set(wanted.id, wanted);
  else apply(element, wanted);
  told();
}

/** Shows the "new data" button while updates are held back. */
function told() {
  const news = document.getElementById("news");
  if (news) news.hidden = waiting.size === 0;
}

/** @param {Element} element @param {Element} wanted */
function apply(element, wanted) {
  waiting.delete(wanted.id);
  morph(element, wanted);
  const now = document.getElementById(wanted.id);
  if (now) write(now);
  document.dispatchEvent(new CustomEvent("patched"));
}

/** Whether an update must wait because it would move rows that are hovered, focused or selected, or whose menu is open. @param {Element} element */
function isHeld(element) {
  if (!element.hasAttribute("data-hold") || Date.now() - actedAt < ACTED_MS) return false;
  return hovers && element.querySelector("tbody:hover") !== null || element.querySelector("tbody :focus-visible, tbody :checked, :popover-open") !== null;
}

function release() {
  for (const [id, wanted] of waiting) {
    const element = document.getElementById(id);
    if (!element) waiting.delete(id);
    else if (!isHeld(element)) apply(element, wanted);
  }
  told();
}

/** Says why the page is out of date, or that it no longer is. @param {"text" | "gone"} [why] */
function down(why) {
  document.body.classList.toggle("gone", why === "gone");
  const notice = document.getElementById("down");
  if (!notice) return;
  notice.textContent = why ? notice.dataset[why] ?? "" : "";
  notice.hidden = !why;
}

/** @param {boolean} [lost] */
function show(lost = false) {
  const button = document.getElementById("live");
  const text = button?.querySelector("span");
  if (!button || !text) return;
  button.setAttribute("aria-pressed", String(!paused));
  button.classList.toggle("lost", lost && !paused);
  text.textContent = (paused ? button.dataset.off : lost ? button.dataset.lost : button.dataset.on) ?? "";
}
