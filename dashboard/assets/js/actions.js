// @ts-check
/** Submits action buttons without leaving the page, after confirmation if needed, and handles the copy buttons. */
import { url } from "./base.js";
import { isRepeated, once } from "./once.js";

export function start() {
  document.addEventListener("submit", (event) => {
    const form = /** @type {HTMLFormElement} */ (event.target);
    if (form.method !== "post" || new URL(form.action).pathname !== url("/do")) return;
    const button = /** @type {SubmitEvent} */ (event).submitter;
    const data = new FormData(form, button);
    // The form of the standalone confirmation page is already confirmed.
    if (data.get("confirm") === "yes") return;
    event.preventDefault();
    void act(form, data, button);
  });
  document.addEventListener("click", (event) => {
    const target = /** @type {Element} */ (event.target);
    const button = target.closest("[data-copy]");
    if (button) void copy(/** @type {HTMLElement} */ (button));
  });
}

/**
 * Returns a button's text for `count` rows, from `data-yes` or, for a single row, `data-yes-one`.
 * @param {HTMLElement} button @param {"ask" | "yes"} name @param {number} count
 */
export function counted(button, name, count) {
  const text = (count === 1 && button.dataset[`${name}One`]) || button.dataset[name] || "";
  // Only buttons for several rows have a placeholder. In other texts "{n}" is part of a name.
  return "yesOne" in button.dataset ? text.replace("{n}", String(count)) : text;
}

/** @param {HTMLFormElement} form @param {FormData} data @param {HTMLElement | null} button */
async function act(form, data, button) {
  const chosen = data.getAll("id").length;
  if (isBulk(form) && chosen === 0) return;
  /** @type {HTMLElement | null} */ (form.closest(".menu"))?.hidePopover();
  button?.classList.add("busy");
  try {
    if (button?.dataset.ask) {
      // The server says what would happen, and later refuses to delete much more than it has counted.
      const effect = await read(post(fieldsOf([...data, ["count", "yes"]])));
      button.classList.remove("busy");
      if (!(await confirmed(button, chosen, effect.details ?? ""))) return;
      button.classList.add("busy");
      data.set("agreed", String(effect.jobs ?? ""));
    }
    data.set("confirm", "yes");
    const fields = fieldsOf([...data]);
    if (isRepeated(fields)) return;
    const answer = await read(once(fields, () => post(fields)));
    // The saved fields no longer count as edited, so they follow the next update of the page.
    if (form.querySelector('[name^="old_"]')) form.reset();
    after(form, data, answer);
  } catch (error) {
    toast(error instanceof Error ? error.message : String(error), true);
  } finally {
    button?.classList.remove("busy");
  }
}

/** Returns the fields of a form without the key of its page. @param {any[]} fields */
function fieldsOf(fields) {
  return new URLSearchParams(fields.filter(([name]) => name !== "once"));
}

/** @param {URLSearchParams} body */
function post(body) {
  return fetch(url("/do"), { method: "POST", headers: { accept: "application/json" }, body });
}

/** Returns the server's answer, or throws its error. @param {Promise<Response>} request */
async function read(request) {
  const response = await request.catch(() => null);
  const answer = await response?.json().catch(() => null);
  if (!answer) throw new Error(document.body.dataset.unanswered);
  if (!response?.ok) throw new Error(answer.detail);
  return answer;
}

/**
 * Shows the result of an action, clears the selection, and leaves the page of a deleted object.
 * @param {HTMLFormElement} form @param {FormData} data @param {{message: string, page?: string}} answer
 */
function after(form, data, answer) {
  toast(answer.message, false, answer.page && url(answer.page));
  if (isBulk(form)) {
    for (const box of document.querySelectorAll("tbody input[type=checkbox]")) {
      /** @type {HTMLInputElement} */ (box).checked = false;
    }
    document.dispatchEvent(new CustomEvent("patched"));
  }
  document.dispatchEvent(new CustomEvent("acted"));
  if ("leaves" in form.dataset) location.assign(url(String(data.get("back"))));
}

/** Avoids `form.id`, which would return the form's fields named "id". @param {HTMLFormElement} form */
function isBulk(form) {
  return form.getAttribute("id") === "bulk";
}

/**
 * Asks for confirmation in a dialog whose button names the action.
 * @param {HTMLElement} button @param {number} count @param {string} details @returns {Promise<boolean>}
 */
function confirmed(button, count, details) {
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("confirm"));
  const [text, yes] = [dialog.querySelector("p"), dialog.querySelector("[data-yes]")];
  if (text) text.textContent = counted(button, "ask", count) + details;
  if (yes) yes.textContent = counted(button, "yes", count);
  yes?.classList.toggle("danger", "loss" in button.dataset);
  dialog.returnValue = "no";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true });
  });
}

/** Shows a temporary notification, with a link to `page` if given. @param {string} text @param {boolean} [bad] @param {string} [page] */
export function toast(text, bad = false, page) {
  const line = document.createElement("p");
  const words = document.createElement(page ? "a" : "span");
  words.textContent = text;
  if (page) words.setAttribute("href", page);
  line.append(words);
  if (bad) line.className = "bad";
  document.getElementById("toasts")?.append(line);
  setTimeout(() => line.remove(), bad || page ? 9000 : 4500);
}

/** @param {HTMLElement} button */
async function copy(button) {
  const text = button.dataset.copy ?? "";
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The Clipboard API exists only on HTTPS and localhost, so fall back to the legacy method.
    const area = document.createElement("textarea");
    area.value = text;
    area.className = "sr";
    button.after(area);
    area.select();
    document.execCommand("copy");
    area.remove();
    button.focus();
  }
  toast(document.body.dataset.copied ?? "✓");
}
