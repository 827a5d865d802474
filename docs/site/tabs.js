// Shows neighbouring code blocks in different languages as tabs, and remembers the reader's language.
/* global document, location */

(() => {
  const NAMES = { python: "Python", ts: "TypeScript", rust: "Rust" };
  const STORED = "windlass-language";

  const languageOf = (element) => Object.keys(NAMES).find((name) => element?.matches(`pre:has(> .language-${name})`));
  const groups = [];

  function show(wanted) {
    for (const tabs of groups) {
      const shown = tabs.find(({ language }) => language === wanted) ?? tabs[0];
      for (const tab of tabs) {
        tab.block.hidden = tab !== shown;
        tab.button.setAttribute("aria-pressed", String(tab === shown));
      }
    }
  }

  function makeTab(block) {
    const [language, button] = [languageOf(block), document.createElement("button")];
    button.textContent = NAMES[language];
    button.addEventListener("click", () => {
      localStorage.setItem(STORED, language);
      show(language);
    });
    block.classList.add("tabbed");
    return { language, block, button };
  }

  for (const first of document.querySelectorAll("main > pre")) {
    const blocks = [];
    for (let block = first; languageOf(block) && !block.matches(".tabbed"); block = block.nextElementSibling) {
      if (blocks.some((earlier) => languageOf(earlier) === languageOf(block))) break;
      blocks.push(block);
    }
    if (blocks.length < 2) continue;
    const [tabs, bar] = [blocks.map(makeTab), document.createElement("div")];
    bar.className = "tabs";
    bar.append(...tabs.map(({ button }) => button));
    first.before(bar);
    groups.push(tabs);
  }
  if (/\/(tutorial-)?typescript\b/.test(location.pathname.split("/docs").at(-1))) localStorage.setItem(STORED, "ts");
  show(localStorage.getItem(STORED));
})();
