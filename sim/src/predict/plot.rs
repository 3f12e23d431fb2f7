//! An SVG plot with one row per fault, which shows every run on a logarithmic axis.

use super::prediction::{Distribution, Effect};
use super::report::{Report, fault_names};
use crate::picture::escape::escape;

/// The horizontal layout in pixels: the column for zero, the axis, the column for unbounded values, and the width.
const ZERO_X: f64 = 270.0;
const AXIS_X: (f64, f64) = (320.0, 850.0);
const UNBOUNDED_X: f64 = 920.0;
const WIDTH: f64 = 970.0;

const HEADER_HEIGHT: usize = 24;

/// The height of one configuration within a fault's row.
const LANE_HEIGHT: usize = 16;
const ROW_PADDING: usize = 5;

/// A quantity that can be plotted.
pub(super) struct Measure {
    pub title: &'static str,
    pub of: fn(&Effect) -> &Distribution,
    /// The value that is shown as 1.
    pub unit: f64,
    /// The heading of the column for values without a bound.
    pub unbounded: &'static str,
    pub format: fn(Option<u64>) -> String,
}

/// The powers of ten at both ends of an axis.
struct Axis {
    low: i32,
    high: i32,
    unit: f64,
}

impl Axis {
    fn new(reports: &[Report], measure: &Measure) -> Axis {
        let points =
            reports.iter().flat_map(|it| &it.effects).flat_map(|effect| (measure.of)(effect).points());
        let values = || points.clone().filter_map(|point| point.value).filter(|value| *value > 0);
        let exponent = |value: Option<u64>| value.map_or(0.0, |value| (value as f64 / measure.unit).log10());
        let low = exponent(values().min()).floor() as i32;
        Axis { low, high: (exponent(values().max()).ceil() as i32).max(low + 1), unit: measure.unit }
    }

    fn at(&self, exponent: f64) -> f64 {
        AXIS_X.0 + (AXIS_X.1 - AXIS_X.0) * (exponent - f64::from(self.low)) / f64::from(self.high - self.low)
    }

    fn x(&self, value: Option<u64>) -> f64 {
        match value {
            None => UNBOUNDED_X,
            Some(0) => ZERO_X,
            Some(value) => self.at((value as f64 / self.unit).log10()).round(),
        }
    }

    /// The positions and labels of the grid lines.
    fn ticks(&self) -> Vec<(f64, String)> {
        let steps: &[u8] = if self.high - self.low > 4 { &[1] } else { &[1, 2, 5] };
        let ticks =
            (self.low..self.high).flat_map(|power| steps.iter().map(move |step| (f64::from(*step), power)));
        let tick = |(step, power): (f64, i32)| {
            let label = format!("{:.*}", (-power).max(0) as usize, step * 10f64.powi(power));
            (self.at(f64::from(power) + step.log10()), label)
        };
        ticks.chain([(1.0, self.high)]).map(tick).collect()
    }
}

pub(super) fn plot(reports: &[Report], measure: &Measure) -> String {
    let (axis, names) = (Axis::new(reports, measure), fault_names(reports));
    let row_height = LANE_HEIGHT * reports.len() + 2 * ROW_PADDING;
    let height = HEADER_HEIGHT + row_height * names.len();
    let mut svg =
        format!(r#"<svg viewBox="0 0 {WIDTH} {height}" role="img" aria-label="{}">"#, measure.title);
    for row in (0..names.len()).step_by(2) {
        let top = HEADER_HEIGHT + row * row_height;
        svg += &format!(r#"<rect class="stripe" y="{top}" width="{WIDTH}" height="{row_height}"/>"#);
    }
    let ends = [(ZERO_X, "0".to_owned()), (UNBOUNDED_X, measure.unbounded.to_owned())];
    for (x, label) in axis.ticks().into_iter().chain(ends) {
        svg += &format!(r#"<path class="grid" d="M{x:.0} {HEADER_HEIGHT}V{height}"/>"#);
        svg += &format!(r#"<text x="{x:.0}" y="16" text-anchor="middle">{label}</text>"#);
    }
    for (row, name) in names.iter().enumerate() {
        let top = HEADER_HEIGHT + row * row_height;
        svg += &format!(r#"<text x="6" y="{}">{}</text>"#, top + row_height / 2 + 4, escape(name));
        for (index, report) in reports.iter().enumerate() {
            let Some(effect) = report.effect(name) else { continue };
            let y = top + ROW_PADDING + index * LANE_HEIGHT + LANE_HEIGHT / 2;
            svg += &format!(r#"<g class="series{index}">{}</g>"#, lane(&axis, measure, effect, y));
        }
    }
    svg + "</svg>"
}

/// A stroke for each run, and a dot for the median.
fn lane(axis: &Axis, measure: &Measure, effect: &Effect, y: usize) -> String {
    let distribution = (measure.of)(effect);
    let mut positions: Vec<_> = distribution.points().iter().map(|point| axis.x(point.value)).collect();
    positions.dedup();
    let strokes: String = positions.iter().map(|x| format!("M{x} {}v10", y - 5)).collect();
    let [p50, p99, worst] =
        [50, 99, 100].map(|percent| (measure.format)(distribution.percentile(percent).value));
    let median = axis.x(distribution.percentile(50).value);
    format!(
        r#"<title>p50 {p50}, p99 {p99}, worst {worst}</title><path d="{strokes}"/><circle cx="{median}" cy="{y}" r="5"/>"#
    )
}
