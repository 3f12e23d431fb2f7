//! Draws a time range of a run as SVG. Time runs left to right, with one lane for each host and one for the
//! store.

use super::escape::escape;
use crate::plan::name;
use crate::recording::{Lane, Recording, Span, Track};
use crate::world::event::Site;
use std::fmt::Write as _;

const WIDTH: f64 = 1_200.0;
/// The x coordinate where the time axis starts. Lane names are drawn to its left.
const LEFT: f64 = 104.0;
const RIGHT: f64 = WIDTH - 12.0;
const TOP: f64 = 30.0;
const LANE: f64 = 104.0;
const STORE: f64 = 52.0;
/// The vertical gap between two lanes, in pixels.
const GAP: f64 = 10.0;
/// The approximate width of a character, in pixels.
const CHAR_WIDTH: f64 = 6.1;

/// An SVG figure under construction.
struct Figure<'a> {
    recording: &'a Recording,
    from: u64,
    to: u64,
    svg: String,
    /// Text elements, emitted last so that they appear above the bars and lines.
    labels: String,
}

/// Draws the run between two times, in microseconds. The `main` figure gets an anchor `#at-N` for each trace
/// line.
pub(super) fn detail(recording: &Recording, from: u64, to: u64, main: bool) -> String {
    let mut figure = Figure { recording, from, to, svg: String::new(), labels: String::new() };
    let store = TOP + recording.lanes.len() as f64 * (LANE + GAP);
    let bottom = store + STORE;
    figure.axis(bottom);
    for (host, lane) in (0u8..).zip(recording.lanes.iter()) {
        figure.host(host, lane, TOP + f64::from(host) * (LANE + GAP));
    }
    figure.lane("store", store, STORE);
    figure.bars(&recording.store, store, STORE);
    figure.labels(Site::Store, &[&recording.store], store);
    figure.caption("lease", store + 42.0);
    figure.bars(&recording.lease, store + 30.0, 16.0);
    figure.violation(bottom);
    if main {
        figure.trace_anchors(bottom);
    }
    figure.finish(bottom + 22.0)
}

/// Draws a compact overview of faults and PostgreSQL states, and frames the time range `large`.
pub(super) fn overview(recording: &Recording, large: (u64, u64)) -> String {
    let mut figure =
        Figure { recording, from: 0, to: recording.end, svg: String::new(), labels: String::new() };
    let bottom = 8.0 + 12.0 * recording.lanes.len() as f64;
    figure.axis(bottom);
    for (host, lane) in (0u8..).zip(recording.lanes.iter()) {
        let y = 6.0 + f64::from(host) * 12.0;
        figure.caption(&name(host).to_string(), y + 8.0);
        figure.bars(&lane.faults, y, 9.0);
        figure.bars(&lane.postgres, y + 2.0, 5.0);
        figure.bars(&lane.writable_without_lease(recording.end), y + 2.0, 5.0);
    }
    let (x, end) = (figure.x(large.0), figure.x(large.1));
    figure.add(format_args!(
        r#"<rect class="large" x="{x:.1}" y="1" width="{:.1}" height="{bottom}" rx="3"/>"#,
        end - x
    ));
    figure.finish(bottom + 20.0)
}

impl Figure<'_> {
    fn add(&mut self, text: std::fmt::Arguments<'_>) {
        writeln!(self.svg, "{text}").expect("writing to a string");
    }

    fn finish(self, height: f64) -> String {
        format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n{}{}</svg>\n", self.svg, self.labels)
    }

    fn x(&self, at: u64) -> f64 {
        let at = at.min(self.recording.end).clamp(self.from, self.to) - self.from;
        LEFT + at as f64 / (self.to - self.from) as f64 * (RIGHT - LEFT)
    }

    fn shows(&self, at: u64) -> bool {
        (self.from..=self.to).contains(&at)
    }

    /// Draws the time axis with at most 15 labels, in whole seconds.
    fn axis(&mut self, bottom: f64) {
        let steps = [1, 2, 5, 10, 20, 30, 60, 120].map(|seconds| seconds * 1_000_000);
        let step = steps.into_iter().find(|step| (self.to - self.from) / step <= 14).unwrap_or(300_000_000);
        for at in (self.from.next_multiple_of(step)..=self.to.min(self.recording.end)).step_by(step as usize)
        {
            let (x, y, second) = (self.x(at), bottom + 15.0, at / 1_000_000);
            self.add(format_args!(r#"<path class="grid" d="M{x:.1} 4V{bottom}"/>"#));
            self.add(format_args!(r#"<text class="axis" x="{x:.1}" y="{y}">{second} s</text>"#));
        }
    }

    fn lane(&mut self, name: &str, y: f64, height: f64) {
        let width = RIGHT - LEFT;
        self.add(format_args!(
            r#"<rect class="lane" x="{LEFT}" y="{y}" width="{width}" height="{height}" rx="4"/>"#
        ));
        self.add(format_args!(r#"<text class="name" x="0" y="{}">{name}</text>"#, y + 18.0));
    }

    fn caption(&mut self, text: &str, y: f64) {
        self.add(format_args!(r#"<text class="caption" x="{}" y="{y}">{text}</text>"#, LEFT - 8.0));
    }

    fn host(&mut self, host: u8, lane: &Lane, y: f64) {
        self.lane(&name(host).to_string(), y, LANE);
        let unleased = lane.writable_without_lease(self.recording.end);
        self.bars(&lane.faults, y, LANE);
        self.labels(Site::Host(host), &[&lane.faults, &unleased], y);
        for (caption, at) in [("role", 43.0), ("PostgreSQL", 64.0), ("lease", 84.0), ("guard", 95.0)] {
            self.caption(caption, y + at);
        }
        self.bars(&lane.role, y + 32.0, 15.0);
        self.bars(&lane.postgres, y + 49.0, 22.0);
        self.bars(&unleased, y + 49.0, 22.0);
        let mut ticks = String::new();
        for at in lane.commits.iter().filter(|at| self.shows(**at)) {
            write!(ticks, "M{:.1} {}v4", self.x(*at), y + 67.0).expect("writing to a string");
        }
        self.add(format_args!(r#"<path class="commits" d="{ticks}"/>"#));
        self.bars(&lane.authority, y + 77.0, 7.0);
        self.bars(&lane.fence, y + 88.0, 7.0);
    }

    /// Draws a track as bars. A bar is labelled if the label fits; tall background shades and thin lines
    /// never are.
    fn bars(&mut self, track: &Track, y: f64, height: f64) {
        let (from, to) = (self.from, self.to);
        for span in track.0.iter().filter(|span| span.from < to && span.to > from) {
            let (x, end) = (self.x(span.from), self.x(span.to));
            let (width, label) = ((end - x - 1.0).max(1.0), escape(&span.word));
            let title = format!("{label}: {}", times(span, self.recording.end));
            let fits = (12.0..30.0).contains(&height)
                && CHAR_WIDTH * span.word.chars().count() as f64 + 10.0 < width;
            let text = if fits { label } else { String::new() };
            self.add(format_args!(
                "<g class=\"{}\"><title>{title}</title><rect x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" \
                 height=\"{height}\" rx=\"2\"/><text x=\"{:.1}\" y=\"{:.1}\">{text}</text></g>",
                span.kind,
                x + 6.0,
                y + height / 2.0 + 4.0
            ));
        }
    }

    /// Labels a lane's ongoing faults and marks its instantaneous events.
    fn labels(&mut self, place: Site, lasting: &[&Track], y: f64) {
        let (from, to) = (self.from, self.to);
        let lasting = lasting.iter().flat_map(|track| &track.0);
        let lasting = lasting.filter(|span| span.from < to && span.to > from);
        let lasting = lasting.map(|span| (span.from.max(from), span.kind, "", span.word.as_str()));
        let marked = self.recording.trace.iter().filter(|line| line.is_fault && line.place == Some(place));
        let marked = marked.filter(|line| self.shows(line.at));
        let marked = marked.map(|line| (line.at, "fault", "▾", line.what.as_str()));
        let mut labels: Vec<_> = lasting.chain(marked).collect();
        labels.sort();
        let mut free = [0.0; 2];
        for (at, kind, mark, label) in labels {
            let length = CHAR_WIDTH * (label.chars().count() + 2) as f64;
            let (moment, label) = (self.x(at), escape(label));
            let fits = moment + length < WIDTH;
            let (x, label) = if fits {
                (moment, format!("{mark} {label}"))
            } else {
                (moment - length, format!("{label} {mark}"))
            };
            let Some(row) = free.iter().position(|free| *free <= x) else { continue };
            free[row] = x + length;
            let (side, x) = if fits { ("after", moment + 3.0) } else { ("before", moment - 3.0) };
            let y = y + 12.0 + row as f64 * 13.0;
            writeln!(
                self.labels,
                r#"<text class="{kind} {side}" x="{x:.1}" y="{y}">{}</text>"#,
                label.trim()
            )
            .expect("writing to a string");
        }
    }

    /// Marks the time of the first violation, and shades the periods in which an invariant was violated.
    fn violation(&mut self, bottom: f64) {
        let Some((at, violation)) = self.recording.violation.as_ref().filter(|(at, _)| self.shows(*at))
        else {
            return;
        };
        self.bars(&self.recording.wrong, 18.0, bottom - 18.0);
        let (x, text) = (self.x(*at), escape(&violation.to_string()));
        self.add(format_args!(r#"<path class="violation" d="M{x:.1} 18V{bottom}"/>"#));
        let side = if x > WIDTH / 2.0 { "before" } else { "after" };
        self.add(format_args!(r#"<text class="violation {side}" x="{x:.1}" y="13">{text}</text>"#));
    }

    /// Adds a hidden vertical line for each trace line, which the style sheet shows when its link is
    /// selected.
    fn trace_anchors(&mut self, bottom: f64) {
        for (nth, line) in self.recording.trace.iter().enumerate() {
            if !self.shows(line.at) {
                continue;
            }
            let x = self.x(line.at);
            self.add(format_args!(r#"<path class="moment" id="at-{nth}" d="M{x:.1} 18V{bottom}"/>"#));
        }
    }
}

/// Formats a span's start and end in seconds.
fn times(span: &Span, end: u64) -> String {
    format!("{:.3} to {:.3} s", span.from as f64 / 1e6, span.to.min(end) as f64 / 1e6)
}
