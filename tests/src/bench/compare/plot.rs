//! Plots the outages as bars of stacked phases.
//!
//! The left panel has both systems on one scale. The right panel repeats Primacy's bars on a larger scale, because a
//! logarithmic axis would distort the phases.

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::results::{Results, Sample};
use super::row::{OUTAGE_PHASES, Row};
use super::table::{figure, heading};
use crate::bench::system::System;

type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// The phases' colors, from the Okabe-Ito palette for color-blind readers.
const COLORS: [RGBColor; 4] =
    [RGBColor(0, 114, 178), RGBColor(230, 159, 0), RGBColor(0, 158, 115), RGBColor(204, 121, 167)];
const GRID: RGBColor = RGBColor(225, 225, 225);

const WIDTH: i32 = 960;
const TOP: i32 = 76;
const ROW_HEIGHT: i32 = 72;
const BAR_HEIGHT: i32 = 18;

/// A horizontal axis in seconds.
struct Panel {
    title: &'static str,
    left: i32,
    width: i32,
    systems: &'static [System],
}

const PANELS: [Panel; 2] = [
    Panel {
        title: "Write outage of the median run",
        left: 84,
        width: 440,
        systems: &[System::Patroni, System::Primacy],
    },
    Panel { title: "Primacy, enlarged", left: 610, width: 280, systems: &[System::Primacy] },
];

/// The plot as SVG; `None` if no outage was measured.
pub(super) fn svg(results: &Results) -> Result<Option<String>> {
    let rows: Vec<Row> = results.rows().into_iter().filter(|row| row.is_outage()).collect();
    if rows.is_empty() {
        return Ok(None);
    }
    let (mut svg, bottom) = (String::new(), TOP + ROW_HEIGHT * rows.len() as i32);
    {
        let canvas =
            SVGBackend::with_string(&mut svg, (WIDTH as u32, bottom as u32 + 32)).into_drawing_area();
        canvas.fill(&WHITE)?;
        for (index, (phase, color)) in (0..).zip(OUTAGE_PHASES.iter().zip(COLORS)) {
            let left = PANELS[0].left + 120 * index;
            canvas.draw(&Rectangle::new([(left, 14), (left + 14, 28)], color.filled()))?;
            label(&canvas, &heading(phase), (left + 20, 21), HPos::Left, FontStyle::Normal)?;
        }
        for panel in &PANELS {
            panel.draw(&canvas, results, &rows, bottom)?;
        }
        for (index, row) in (0..).zip(&rows) {
            label(&canvas, row.title(), (12, TOP + ROW_HEIGHT * index + 10), HPos::Left, FontStyle::Bold)?;
            for system in PANELS[0].systems {
                let at = (PANELS[0].left - 8, bar_top(index, *system) + BAR_HEIGHT / 2);
                label(&canvas, system.title(), at, HPos::Right, FontStyle::Normal)?;
            }
        }
        canvas.present()?;
    }
    Ok(Some(svg))
}

impl Panel {
    fn draw(&self, canvas: &Canvas, results: &Results, rows: &[Row], bottom: i32) -> Result<()> {
        let mut bars: Vec<(i32, Sample)> = Vec::new();
        for (index, row) in (0..).zip(rows) {
            let bar =
                |system: &System| Some((bar_top(index, *system), results.get(*row, *system)?.median()?));
            bars.extend(self.systems.iter().filter_map(bar));
        }
        let Some(longest) = bars.iter().map(|(_, sample)| sample.value).reduce(f64::max) else {
            return Ok(());
        };
        let step = tick_step(longest);
        let ticks = (longest / step).ceil().max(1.0);
        let x = |seconds: f64| self.left + (seconds / (ticks * step) * f64::from(self.width)).round() as i32;
        label(canvas, self.title, (self.left + self.width / 2, TOP - 20), HPos::Center, FontStyle::Bold)?;
        for tick in 0..=ticks as i32 {
            let seconds = (f64::from(tick) * step * 100.0).round() / 100.0;
            canvas.draw(&PathElement::new([(x(seconds), TOP), (x(seconds), bottom)], GRID))?;
            label(
                canvas,
                &format!("{seconds} s"),
                (x(seconds), bottom + 14),
                HPos::Center,
                FontStyle::Normal,
            )?;
        }
        for (top, sample) in bars {
            let mut start = 0.0;
            for (phase, color) in OUTAGE_PHASES.iter().zip(COLORS) {
                let end = start + sample.detail(phase);
                canvas
                    .draw(&Rectangle::new([(x(start), top), (x(end), top + BAR_HEIGHT)], color.filled()))?;
                start = end;
            }
            let total = format!("{} s", figure(sample.value));
            label(canvas, &total, (x(start) + 6, top + BAR_HEIGHT / 2), HPos::Left, FontStyle::Normal)?;
        }
        Ok(())
    }
}

fn bar_top(row: i32, system: System) -> i32 {
    TOP + ROW_HEIGHT * row + 22 + if system == System::Primacy { BAR_HEIGHT + 3 } else { 0 }
}

/// A round distance between ticks that gives at most six of them.
fn tick_step(longest: f64) -> f64 {
    [0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0].into_iter().find(|step| longest / step <= 5.0).unwrap_or(30.0)
}

fn label(canvas: &Canvas, text: &str, at: (i32, i32), anchor: HPos, weight: FontStyle) -> Result<()> {
    let style = TextStyle::from(("sans-serif", 16, weight).into_font()).pos(Pos::new(anchor, VPos::Center));
    Ok(canvas.draw_text(text, &style, at)?)
}
