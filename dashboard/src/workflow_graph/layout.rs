//! Places the boxes of a workflow's diagram and routes its edges: in columns for wide screens, and below each
//! other for phones. All lengths are in CSS pixels.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use windlass_protocol::requests::EdgeKind;

use super::fold::Folded;

/// The width of a box in the layout with columns.
pub(super) const BOX_WIDTH: i32 = 176;
const COLUMN_GAP: i32 = 48;
const ROW_GAP: i32 = 14;
/// The width of the layout for phones, which the browser scales to the screen.
const LIST_WIDTH: i32 = 330;
/// The distance between parallel edges in that layout, and the width that they may take together.
const LANE_WIDTH: i32 = 10;
const GUTTER_MAX: i32 = 80;
/// The room for an arrowhead and the bend before it.
const ARROW_ROOM: i32 = 16;
/// The maximum number of gaps that are reserved for edges that skip columns. Further edges pass behind boxes.
const PASSAGES_MAX: usize = 2_000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rect {
    pub(super) x: i32,
    pub(super) y: i32,
    pub(super) width: i32,
    pub(super) height: i32,
}

impl Rect {
    fn middle(self) -> i32 {
        self.y + self.height / 2
    }
}

/// A finished diagram.
pub(super) struct Layout {
    pub(super) width: i32,
    pub(super) height: i32,
    /// The box of each group.
    pub(super) boxes: Vec<Rect>,
    /// The SVG path of each link.
    pub(super) paths: Vec<String>,
}

/// A box, or a gap between the boxes of a column through which an edge passes.
struct Slot {
    column: usize,
    rect: Rect,
    /// The slots in earlier columns that lead to this one.
    before: Vec<usize>,
}

/// Lays the groups out from left to right. `height` returns the height of a group's box for a given width.
pub(super) fn columns(graph: &Folded, height: impl Fn(usize, i32) -> i32) -> Layout {
    let slot = |column: usize, height| {
        let x = int(column) * (BOX_WIDTH + COLUMN_GAP);
        Slot { column, rect: Rect { x, y: 0, width: BOX_WIDTH, height }, before: Vec::new() }
    };
    let groups = graph.groups.iter().enumerate();
    let mut slots: Vec<Slot> = groups.map(|(at, group)| slot(group.column, height(at, BOX_WIDTH))).collect();
    // Edges of one kind from one box share their passages.
    let mut passages = BTreeMap::new();
    let mut routes = Vec::new();
    for link in &graph.links {
        let mut route = vec![link.from];
        let skipped = slots[link.from].column + 1..slots[link.to].column;
        if passages.len() + skipped.len() <= PASSAGES_MAX {
            for column in skipped {
                route.push(*passages.entry((link.from, link.on.name(), column)).or_insert_with(|| {
                    slots.push(slot(column, 0));
                    slots.len() - 1
                }));
            }
        }
        route.push(link.to);
        for pair in route.windows(2) {
            if !slots[pair[1]].before.contains(&pair[0]) {
                slots[pair[1]].before.push(pair[0]);
            }
        }
        routes.push(route);
    }
    let mut by_column: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (at, slot) in slots.iter().enumerate() {
        by_column.entry(slot.column).or_default().push(at);
    }
    for column in by_column.values() {
        stack(&mut slots, column);
    }
    let top = slots.iter().map(|slot| slot.rect.y).min().unwrap_or(0);
    let rects: Vec<Rect> = slots.iter().map(|slot| Rect { y: slot.rect.y - top, ..slot.rect }).collect();
    Layout {
        width: rects.iter().map(|rect| rect.x + rect.width).max().unwrap_or(0),
        height: rects.iter().map(|rect| rect.y + rect.height).max().unwrap_or(0),
        paths: routes.iter().zip(&graph.links).map(|(route, link)| curve(&rects, route, link.on)).collect(),
        boxes: rects[..graph.groups.len()].to_vec(),
    }
}

/// Places the slots of a column as close as possible to the mean height of the slots that lead to them.
/// Slots that would overlap are pooled and move together, as in isotonic regression.
fn stack(slots: &mut [Slot], column: &[usize]) {
    let wanted = |at: &usize| {
        let before = &slots[*at].before;
        let sum: i64 = before.iter().map(|earlier| i64::from(slots[*earlier].rect.middle())).sum();
        (mean(sum, before.len()), *at)
    };
    let mut order: Vec<(i32, usize)> = column.iter().map(wanted).collect();
    order.sort_unstable();
    // For each pool: the sum of the shifts that its slots want, and their number.
    let mut pools: Vec<(i64, usize)> = Vec::new();
    let mut y = 0;
    for &(middle, at) in &order {
        let rect = &mut slots[at].rect;
        rect.y = y;
        y += rect.height + ROW_GAP;
        let mut pool = (i64::from(middle - rect.middle()), 1);
        while let Some(last) = pools.pop_if(|last| mean(last.0, last.1) > mean(pool.0, pool.1)) {
            pool = (pool.0 + last.0, pool.1 + last.1);
        }
        pools.push(pool);
    }
    let shifts = pools.into_iter().flat_map(|(sum, count)| std::iter::repeat_n(mean(sum, count), count));
    for ((_, at), shift) in order.into_iter().zip(shifts) {
        slots[at].rect.y += shift;
    }
}

fn curve(rects: &[Rect], route: &[usize], on: EdgeKind) -> String {
    let first = rects[route[0]];
    let (mut x, mut y) = (first.x + first.width, first.middle() + offset(on));
    let mut path = format!("M{x} {y}");
    for (step, at) in route.iter().enumerate().skip(1) {
        let (rect, is_last) = (rects[*at], step + 1 == route.len());
        // The curve ends before the arrowhead, so that the arrowhead is level.
        let (to_x, to_y, end) = match is_last {
            true => (rect.x - ARROW_ROOM / 2, rect.middle() + offset(on), rect.x),
            false => (rect.x, rect.middle(), rect.x + rect.width),
        };
        let bend = x.midpoint(to_x);
        let _ = write!(path, "C{bend} {y} {bend} {to_y} {to_x} {to_y}H{end}");
        (x, y) = (end, to_y);
    }
    path
}

/// Lays the groups out below each other, with the edges in lanes on their left.
pub(super) fn list(graph: &Folded, height: impl Fn(usize, i32) -> i32) -> Layout {
    // Edges of one kind from one box share a lane, down to the last of their targets.
    let mut spans: BTreeMap<(usize, &str), usize> = BTreeMap::new();
    for link in &graph.links {
        let end = spans.entry((link.from, link.on.name())).or_default();
        *end = link.to.max(*end);
    }
    let (mut lane_ends, mut lanes) = (Vec::<usize>::new(), BTreeMap::new());
    for (source, end) in spans {
        let lane = lane_ends.iter().position(|end| *end <= source.0).unwrap_or(lane_ends.len());
        lane_ends.resize(lane_ends.len().max(lane + 1), 0);
        lane_ends[lane] = end;
        lanes.insert(source, int(lane));
    }
    let count = int(lane_ends.len());
    let gutter = ((count - 1) * LANE_WIDTH).clamp(0, GUTTER_MAX);
    let x = if count == 0 { 0 } else { gutter + ARROW_ROOM };
    let (mut boxes, mut y) = (Vec::new(), 0);
    for at in 0..graph.groups.len() {
        let rect = Rect { x, y, width: LIST_WIDTH - x, height: height(at, LIST_WIDTH - x) };
        y += rect.height + ROW_GAP / 2;
        boxes.push(rect);
    }
    let paths = graph.links.iter().map(|link| {
        let lane = gutter - gutter * lanes[&(link.from, link.on.name())] / (count - 1).max(1);
        // Edges arrive at the top of a box and leave at its bottom, so that the two cannot be confused.
        let (from, to, apart) = (boxes[link.from], boxes[link.to], offset(link.on) / 2);
        let (start, end) = (from.y + from.height - 14 + apart, to.y + 16 + apart);
        format!("M{x} {start}H{}q-6 0-6 6V{}q0 6 6 6H{x}", lane + 6, end - 6)
    });
    Layout { width: LIST_WIDTH, height: y - ROW_GAP / 2, paths: paths.collect(), boxes }
}

/// Returns how far from the usual point an edge meets a box, so that edges of different kinds stay apart.
fn offset(on: EdgeKind) -> i32 {
    match on {
        EdgeKind::Success | EdgeKind::FirstFailure => 0,
        EdgeKind::End => -12,
        EdgeKind::Death => 12,
    }
}

fn mean(sum: i64, count: usize) -> i32 {
    i32::try_from(sum / i64::from(int(count.max(1)))).expect("the mean of 32-bit numbers has 32 bits")
}

pub(super) fn int(n: usize) -> i32 {
    i32::try_from(n).expect("a workflow has at most some thousand nodes and edges")
}

#[cfg(test)]
mod tests {
    use super::super::fold::fold;
    use super::super::fold::tests::node;
    use super::*;

    /// Returns a graph in which each node waits for up to three scattered earlier nodes.
    fn tangle(nodes: usize) -> Folded {
        let after = |n: usize| {
            let earlier = [n / 2, n * 7 % 13, n.saturating_sub(9)].into_iter().filter(|earlier| *earlier < n);
            earlier.map(|earlier| format!("n{earlier}")).collect::<Vec<_>>()
        };
        fold(&(0..nodes).map(|n| node(&format!("n{n}"), &after(n))).collect::<Vec<_>>())
    }

    #[test]
    fn boxes_are_inside_the_diagram_and_do_not_overlap() {
        let height = |at: usize, _| 50 + int(at % 4) * 21;
        for graph in [1, 7, 200, 1_000].map(tangle) {
            for layout in [columns(&graph, height), list(&graph, height)] {
                assert_eq!((layout.boxes.len(), layout.paths.len()), (graph.groups.len(), graph.links.len()));
                for (at, a) in layout.boxes.iter().enumerate() {
                    assert!(a.x >= 0 && a.x + a.width <= layout.width && a.width >= BOX_WIDTH, "{a:?}");
                    assert!(a.y >= 0 && a.y + a.height <= layout.height, "{a:?}");
                    for b in layout.boxes[..at].iter().filter(|b| b.x == a.x) {
                        assert!(a.y + a.height < b.y || b.y + b.height < a.y, "{a:?} {b:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn edge_that_skips_a_column_passes_beside_its_box() {
        let graph = fold(&[node("a", &[]), node("b", &["a".into()]), node("c", &["a".into(), "b".into()])]);
        let layout = columns(&graph, |_, _| 50);
        let skipped = layout.boxes[1];
        let before_passage = layout.paths[1].split('H').next().unwrap();
        let y: i32 = before_passage.rsplit(' ').next().unwrap().parse().unwrap();
        assert!(y < skipped.y || y > skipped.y + skipped.height, "{y} {skipped:?}");
    }
}
