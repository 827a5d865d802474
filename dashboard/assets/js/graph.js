// @ts-check
/** Scrolls a workflow's diagram that is wider than the page to its first dead or running node. */

export function start() {
  const frame = document.querySelector("#graph .scroll");
  const node = frame?.querySelector(".wide .node.dead") ?? frame?.querySelector(".wide .node.running");
  if (!frame || !node) return;
  const [outer, inner] = [frame.getBoundingClientRect(), node.getBoundingClientRect()];
  if (inner.right > outer.right) frame.scrollLeft += inner.left - outer.left - (outer.width - inner.width) / 2;
}
