//! Draws the share of correct operations against the number of faulty servers, with one panel for
//! each check.

use crate::report::{REPLICAS, Series, TOLERATED, thesis_percent};

const TITLES: [&str; 4] = [
    "out: acknowledged, and not lost",
    "rd: finds the tuple",
    "in: one of two clients gets the tuple",
    "absent: rd finds no tuple that nobody wrote",
];
/// The colour and line width of each series. Later lines are thinner, so that equal results remain
/// visible.
const STYLES: [(&str, usize); 3] = [("#56b4e9", 9), ("#e69f00", 5), ("#8b1a4f", 2)];
/// Pixels per faulty server.
const STEP: usize = 60;
/// Pixels per percent.
const SCALE: usize = 2;

pub(crate) fn svg(all: &[Series]) -> String {
    let mut svg = String::from(
        "<svg xmlns='http://www.w3.org/2000/svg' width='820' height='710' \
         font-family='sans-serif' font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n",
    );
    svg += &text(410, 26, "middle", "Share of correct operations, n = 5");
    for check in 0..TITLES.len() {
        svg += &panel(all, check, 80 + 400 * (check % 2), 275 + 295 * (check / 2));
    }
    for (index, (series, style)) in all.iter().zip(STYLES).enumerate() {
        let x = 80 + 190 * index;
        svg += &line(&[(x, 645), (x + 30, 645)], style);
        svg += &text(x + 40, 650, "start", &format!("BTS: {}", series.name()));
    }
    svg += &(ring(665, 645) + &text(685, 650, "start", "thesis"));
    let note = "The thesis' points come from its two tables (right = 100 %, None = 0 %). \
                Its other points are not on record.";
    svg + &text(410, 688, "middle", note) + "</svg>\n"
}

fn panel(all: &[Series], check: usize, left: usize, bottom: usize) -> String {
    let at = |faulty: usize, percent: usize| (left + STEP * faulty, bottom - SCALE * percent);
    let last = REPLICAS as usize;
    let (middle, top) = (left + STEP * last / 2, at(0, 100).1);
    let (width, height) = (STEP * TOLERATED as usize, SCALE * 100);
    let mut svg =
        format!("<rect x='{left}' y='{top}' width='{width}' height='{height}' fill='#eee'/>\n");
    svg += &text(left + width / 2, bottom - 10, "middle", "≤ f");
    svg += &text(middle, top - 18, "middle", TITLES[check]);
    svg += &text(middle, bottom + 44, "middle", "faulty servers");
    for percent in [0, 50, 100] {
        let (x, y) = at(0, percent);
        svg += &line(&[(x, y), at(last, percent)], ("#ccc", 1));
        svg += &text(x - 12, y + 4, "end", &format!("{percent} %"));
    }
    for (series, style) in all.iter().zip(STYLES) {
        let point = |faulty: usize| at(faulty, series.scores[faulty][check].percent());
        svg += &line(&(0..=last).map(point).collect::<Vec<_>>(), style);
    }
    for faulty in 0..=last {
        svg += &text(at(faulty, 0).0, bottom + 26, "middle", &faulty.to_string());
        if let Some((x, y)) = thesis_percent(faulty, check).map(|percent| at(faulty, percent)) {
            svg += &ring(x, y);
        }
    }
    svg
}

fn line(points: &[(usize, usize)], (colour, width): (&str, usize)) -> String {
    let points: String = points.iter().map(|(x, y)| format!("{x},{y} ")).collect();
    format!("<polyline points='{points}' fill='none' stroke='{colour}' stroke-width='{width}'/>\n")
}

fn ring(x: usize, y: usize) -> String {
    format!("<circle cx='{x}' cy='{y}' r='9' fill='none' stroke='black' stroke-width='2'/>\n")
}

fn text(x: usize, y: usize, anchor: &str, text: &str) -> String {
    format!("<text x='{x}' y='{y}' text-anchor='{anchor}'>{text}</text>\n")
}
