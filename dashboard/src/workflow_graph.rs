//! Draws a workflow as SVG. It is drawn in two layouts, because columns are unreadable on a phone. The boxes
//! contain HTML, so that the browser shortens long names and scripts keep the times current.

mod fold;
mod layout;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use windlass_protocol::requests::{EdgeKind, WorkflowNode, WorkflowNodeState, WorkflowView};

use self::fold::{Folded, Group};
use self::layout::{Layout, Rect, int};
use crate::i18n::Lang;
use crate::pages::workflow::node::{self, NodeRow};
use crate::ui::{self, Html, esc};

/// The height of a box with two lines of text, and what the bar of a batch adds. These lengths and the next
/// two must match the style sheet.
const BOX_HEIGHT: i32 = 52;
const BAR_HEIGHT: i32 = 10;
/// The side of the square for a folded node, including the gap to the next one.
const SQUARE: i32 = 14;
/// The border and padding on each side of a box.
const PADDING: i32 = 11;
/// The space around the diagram, for strokes and focus rings.
const MARGIN: i32 = 4;
/// A diagram up to this width is shrunk to fit a wide screen. A wider one is scrolled.
const SHRUNK_WIDTH_MAX: i32 = 1_400;

/// Renders both layouts. The style sheet shows one of them.
pub(crate) fn draw(lang: Lang, view: &WorkflowView) -> Html {
    let graph = fold::fold(&view.nodes);
    let height = |at: usize, width: i32| match &graph.groups[at].nodes[..] {
        [one] if view.nodes[*one].batch.is_some() => BOX_HEIGHT + BAR_HEIGHT,
        [_] => BOX_HEIGHT,
        // The last square of a row needs no gap.
        many => BOX_HEIGHT + 2 + SQUARE * (1 + (int(many.len()) - 1) / ((width - 2 * PADDING + 2) / SQUARE)),
    };
    let drawing = Drawing { lang, view, graph: &graph };
    let wide = layout::columns(&graph, height);
    let class = if wide.width <= SHRUNK_WIDTH_MAX { "fits" } else { "scrolls" };
    Html(drawing.svg(&wide, "wide", class) + &drawing.svg(&layout::list(&graph, height), "narrow", ""))
}

struct Drawing<'a> {
    lang: Lang,
    view: &'a WorkflowView,
    graph: &'a Folded,
}

impl Drawing<'_> {
    fn svg(&self, layout: &Layout, name: &str, class: &str) -> String {
        let (width, height) = (layout.width + 2 * MARGIN, layout.height + 2 * MARGIN);
        let mut svg = format!(
            "<svg class=\"flow {name} {class}\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"-{MARGIN} -{MARGIN} {width} {height}\"><defs>"
        );
        // Each layout has its own arrowheads, because browsers do not draw those of a hidden element.
        for on in EdgeKind::ALL.map(EdgeKind::name) {
            let _ = write!(
                svg,
                "<marker id=\"{name}-{on}\" class=\"on-{on}\" markerUnits=\"userSpaceOnUse\" markerWidth=\"7\" \
                 markerHeight=\"8\" refX=\"7\" refY=\"4\"><path d=\"M0 0l7 4-7 4z\"/></marker>"
            );
        }
        svg.push_str("</defs>");
        for (link, path) in self.graph.links.iter().zip(&layout.paths) {
            let on = link.on.name();
            let _ =
                write!(svg, "<path class=\"edge on-{on}\" d=\"{path}\" marker-end=\"url(#{name}-{on})\"/>");
        }
        for (group, Rect { x, y, width, height }) in self.graph.groups.iter().zip(&layout.boxes) {
            let content = if let [one] = group.nodes[..] { self.single(one) } else { self.folded(group) };
            let _ = write!(
                svg,
                "<foreignObject x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\">{content}</foreignObject>"
            );
        }
        svg + "</svg>"
    }

    fn row(&self, position: usize) -> NodeRow<'_> {
        NodeRow { lang: self.lang, workflow: self.view, position }
    }

    fn single(&self, position: usize) -> String {
        let row = self.row(position);
        let node = row.node();
        let figure = match node.batch {
            Some(_) => row.progress(),
            None => row.took().0,
        };
        format!(
            "<a class=\"node {state}\" href=\"{}\" title=\"{}\"><b>{}{}</b><small><span>{}</span> \
             <span>{figure}</span></small>{}</a>",
            esc(&row.address()),
            esc(&row.summary()),
            ui::icon(node.state.name()),
            ui::name(&node.name),
            node::state_name(self.lang, node.state),
            row.bar(),
            state = node.state.name(),
        )
    }

    fn folded(&self, group: &Group) -> String {
        let nodes: Vec<&WorkflowNode> = group.nodes.iter().map(|at| &self.view.nodes[*at]).collect();
        let mut counts: BTreeMap<WorkflowNodeState, u64> = BTreeMap::new();
        let mut squares = String::new();
        for row in group.nodes.iter().map(|at| self.row(*at)) {
            *counts.entry(row.node().state).or_default() += 1;
            // The table has the same links, so the keyboard need not stop at hundreds of squares.
            let _ = write!(
                squares,
                "<a class=\"{}\" href=\"{}\" title=\"{}\" tabindex=\"-1\"></a>",
                row.node().state.name(),
                esc(&row.address()),
                esc(&row.summary())
            );
        }
        let (first, last) = (nodes[0], nodes[nodes.len() - 1]);
        let title = match &first.kind {
            _ if group.is_chain => format!("{} → {}", first.name, last.name),
            Some(kind) if nodes.iter().all(|node| node.kind == first.kind) => kind.clone(),
            _ => format!("{} … {}", first.name, last.name),
        };
        let (state, count) = most_urgent(&counts);
        format!(
            "<div class=\"node {}\"><b>{}{}</b><small><span>{}</span> <span>{count} / {}</span></small>\
             <span class=\"squares\">{squares}</span></div>",
            state.name(),
            ui::icon(state.name()),
            ui::name(&title),
            node::state_name(self.lang, state),
            nodes.len()
        )
    }
}

/// Returns the state that stands for several nodes, and the number of nodes in it.
fn most_urgent(counts: &BTreeMap<WorkflowNodeState, u64>) -> (WorkflowNodeState, u64) {
    use WorkflowNodeState::{Cancelled, Dead, Held, Running, Skipped, Succeeded};
    let mut by_urgency = [Dead, Running, Held, Cancelled, Succeeded, Skipped].into_iter();
    by_urgency.find_map(|state| Some((state, *counts.get(&state)?))).unwrap_or((Held, 0))
}
