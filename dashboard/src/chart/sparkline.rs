//! Draws the small charts in table rows and next to figures. They only show a shape, and each has its own
//! scale.

use std::fmt::Write as _;

use crate::format::float;
use crate::ui::Html;

/// The height of a sparkline in its own units. The style sheet sets its size.
const HEIGHT: f64 = 20.0;

fn svg(class: &str, width: usize, shapes: &str) -> Html {
    Html(format!(
        "<svg class=\"spark {class}\" viewBox=\"0 -{HEIGHT} {width} {HEIGHT}\" preserveAspectRatio=\"none\" \
         aria-hidden=\"true\">{shapes}</svg>"
    ))
}

/// Draws stacked bars. Each layer has a CSS class and one value for each bar.
pub(crate) fn bars(layers: &[(&str, &[f64])]) -> Html {
    let count = layers.iter().map(|(_, values)| values.len()).max().unwrap_or(0);
    let total = |bar: usize| layers.iter().filter_map(|(_, values)| values.get(bar)).sum::<f64>();
    let highest = (0..count).map(total).fold(0.0, f64::max);
    let (mut shapes, mut below) = (String::new(), vec![0.0; count]);
    for (class, values) in layers {
        let _ = write!(shapes, "<path class=\"column {class}\" d=\"");
        for (bar, (value, below)) in
            values.iter().zip(&mut below).enumerate().filter(|(_, (value, _))| **value > 0.0)
        {
            let height = (value / highest * HEIGHT).max(1.0);
            let _ = write!(shapes, "M{bar} -{below:.1}v-{height:.1}h.72v{height:.1}z");
            *below += height;
        }
        shapes.push_str("\"/>");
    }
    svg("bars", count.max(1), &shapes)
}

/// Draws a line with the area below it. Draws nothing for fewer than two values.
pub(crate) fn curve(class: &str, values: &[f64]) -> Html {
    if values.len() < 2 {
        return Html(String::new());
    }
    let highest = values.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    let corner = |(x, value): (u64, &f64)| format!("{} -{:.1}", float(x), value / highest * HEIGHT);
    let line = (0..).zip(values).map(corner).collect::<Vec<_>>().join("L");
    svg(
        class,
        values.len() - 1,
        &format!("<path class=\"area\" d=\"M{line}V0H0z\"/><path class=\"line\" d=\"M{line}\"/>"),
    )
}
