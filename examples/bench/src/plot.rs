//! The comparisons with other programs, as a picture.

use crate::report::Bar;

const WIDTH: f64 = 820.0;
/// The width of the labels.
const LEFT: f64 = 260.0;
const ROW: f64 = 18.0;
/// The pixels of a ratio of 1.
const SCALE: f64 = 125.0;
/// Longer bars are cut.
const LONGEST: f64 = 4.0;

/// An SVG with one bar per ratio of speeds. A bar is red if outbox is slower.
pub(crate) fn draw(bars: &[Bar]) -> String {
    let (mut shapes, mut y) = (String::new(), 0.0);
    for group in bars.chunk_by(|a, b| a.group == b.group) {
        y += 1.5 * ROW;
        let title = &group[0].group;
        shapes += &format!("<text x=\"8\" y=\"{y}\" font-weight=\"bold\">{title}</text>\n");
        for Bar { peer, ratio, .. } in group {
            y += ROW;
            shapes += &bar(peer, *ratio, y);
        }
    }
    let (height, one) = (y + ROW, LEFT + SCALE);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"white\"/>\n\
         <line x1=\"{one}\" y1=\"{ROW}\" x2=\"{one}\" y2=\"{height}\" stroke=\"#555\" stroke-dasharray=\"3\"/>\n\
         <text x=\"{one}\" y=\"13\" text-anchor=\"middle\">equal speed</text>\n{shapes}</svg>\n"
    )
}

fn bar(label: &str, ratio: f64, y: f64) -> String {
    let length = ratio.min(LONGEST) * SCALE;
    let colour = if ratio < 1.0 { "#b54a4a" } else { "#4a7ab5" };
    format!(
        "<text x=\"{}\" y=\"{y}\" text-anchor=\"end\">{label}</text>\
         <rect x=\"{LEFT}\" y=\"{}\" width=\"{length:.1}\" height=\"12\" fill=\"{colour}\"/>\
         <text x=\"{:.1}\" y=\"{y}\">{ratio:.2}</text>\n",
        LEFT - 6.0,
        y - 10.0,
        LEFT + length.max(SCALE) + 4.0,
    )
}
