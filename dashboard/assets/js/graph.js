// @ts-check
/** Scrolls a workflow's diagram that is larger than its frame to its first dead or running node. */

export function start() {
  const frame = document.querySelector("#graph .scroll");
  const shown = [...(frame?.querySelectorAll(".flow") ?? [])].find((flow) => flow.getBoundingClientRect().width > 0);
  const node = shown?.querySelector(".node.dead") ?? shown?.querySelector(".node.running");
  if (!frame || !node) return;
  const [outer, inner] = [frame.getBoundingClientRect(), node.getBoundingClientRect()];
  if (inner.right > outer.right) frame.scrollLeft += inner.left - outer.left - (outer.width - inner.width) / 2;
  if (inner.bottom > outer.bottom) frame.scrollTop += inner.top - outer.top - (outer.height - inner.height) / 2;
}
