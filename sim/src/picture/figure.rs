//! A stretch of a run as SVG: time from left to right, a lane for each host and one for the store.

use super::escape;
use super::recording::{Recording, Lane, Span, Track};
use crate::plan::name;
use crate::world::event::Site;
use std::fmt::Write as _;

const WIDTH: f64 = 1_200.0;
/// Where time begins; left of it are the lanes' names.
const LEFT: f64 = 104.0;
const RIGHT: f64 = WIDTH - 12.0;
const TOP: f64 = 30.0;
const LANE: f64 = 104.0;
const STORE: f64 = 52.0;
/// Between two lanes.
const GAP: f64 = 10.0;
/// About what a letter takes.
const LETTER: f64 = 6.1;

/// A figure that is being drawn.
struct Figure<'a> {
    film: &'a Recording,
    from: u64,
    to: u64,
    svg: String,
    /// What stands above all bars and lines.
    words: String,
}

/// Draws what happened between these moments. Lines of the story within it can be linked to as `#at-N` if it is the
/// main figure.
pub fn detail(film: &Recording, from: u64, to: u64, main: bool) -> String {
    let mut figure = Figure { film, from, to, svg: String::new(), words: String::new() };
    let store = TOP + film.hosts.len() as f64 * (LANE + GAP);
    let bottom = store + STORE;
    figure.axis(bottom);
    for (host, lane) in (0u8..).zip(&film.hosts) {
        figure.host(host, lane, TOP + f64::from(host) * (LANE + GAP));
    }
    figure.lane("store", store, STORE);
    figure.bars(&film.store, store, STORE);
    figure.words(Site::Store, &[&film.store], store);
    figure.caption("lease", store + 42.0);
    figure.bars(&film.lease, store + 30.0, 16.0);
    figure.violation(bottom);
    if main {
        figure.moments(bottom);
    }
    figure.finish(bottom + 22.0)
}

/// Draws only who was writable, and which part of it is drawn large.
pub fn overview(film: &Recording, large: (u64, u64)) -> String {
    let mut figure = Figure { film, from: 0, to: film.end, svg: String::new(), words: String::new() };
    let bottom = 8.0 + 12.0 * film.hosts.len() as f64;
    figure.axis(bottom);
    for (host, lane) in (0u8..).zip(&film.hosts) {
        let y = 6.0 + f64::from(host) * 12.0;
        figure.caption(&name(host).to_string(), y + 8.0);
        figure.bars(&lane.troubles, y, 9.0);
        figure.bars(&lane.postgres, y + 2.0, 5.0);
        figure.bars(&lane.writable_without_lease(film.end), y + 2.0, 5.0);
    }
    let (x, end) = (figure.x(large.0), figure.x(large.1));
    figure.add(format_args!(
        r#"<rect class="large" x="{x:.1}" y="1" width="{:.1}" height="{bottom}" rx="3"/>"#,
        end - x
    ));
    figure.finish(bottom + 20.0)
}

impl Figure<'_> {
    fn add(&mut self, what: std::fmt::Arguments<'_>) {
        writeln!(self.svg, "{what}").expect("writing to a string");
    }

    fn finish(self, height: f64) -> String {
        format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n{}{}</svg>\n", self.svg, self.words)
    }

    fn x(&self, at: u64) -> f64 {
        let at = at.min(self.film.end).clamp(self.from, self.to) - self.from;
        LEFT + at as f64 / (self.to - self.from) as f64 * (RIGHT - LEFT)
    }

    fn shows(&self, at: u64) -> bool {
        (self.from..=self.to).contains(&at)
    }

    /// Whole seconds, as many as there is room for.
    fn axis(&mut self, bottom: f64) {
        let steps = [1, 2, 5, 10, 20, 30, 60, 120].map(|seconds| seconds * 1_000_000);
        let step = steps.into_iter().find(|step| (self.to - self.from) / step <= 14).unwrap_or(300_000_000);
        for at in (self.from.next_multiple_of(step)..=self.to.min(self.film.end)).step_by(step as usize) {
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
        let overdue = lane.writable_without_lease(self.film.end);
        self.bars(&lane.troubles, y, LANE);
        self.words(Site::Host(host), &[&lane.troubles, &overdue], y);
        for (caption, at) in [("role", 43.0), ("PostgreSQL", 64.0), ("authority", 84.0), ("guard", 95.0)] {
            self.caption(caption, y + at);
        }
        self.bars(&lane.role, y + 32.0, 15.0);
        self.bars(&lane.postgres, y + 49.0, 22.0);
        self.bars(&overdue, y + 49.0, 22.0);
        let mut ticks = String::new();
        for at in lane.commits.iter().filter(|at| self.shows(**at)) {
            write!(ticks, "M{:.1} {}v4", self.x(*at), y + 67.0).expect("writing to a string");
        }
        self.add(format_args!(r#"<path class="commits" d="{ticks}"/>"#));
        self.bars(&lane.authority, y + 77.0, 7.0);
        self.bars(&lane.fence, y + 88.0, 7.0);
    }

    /// Bars with their words, where these fit; shades, which are higher, and lines have none.
    fn bars(&mut self, track: &Track, y: f64, height: f64) {
        let (from, to) = (self.from, self.to);
        for span in track.0.iter().filter(|span| span.from < to && span.to > from) {
            let (x, end) = (self.x(span.from), self.x(span.to));
            let (width, word) = ((end - x - 1.0).max(1.0), escape(&span.word));
            let title = format!("{word}: {}", times(span, self.film.end));
            let fits =
                (12.0..30.0).contains(&height) && LETTER * span.word.chars().count() as f64 + 10.0 < width;
            let text = if fits { word } else { String::new() };
            self.add(format_args!(
                "<g class=\"{}\"><title>{title}</title><rect x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" \
                 height=\"{height}\" rx=\"2\"/><text x=\"{:.1}\" y=\"{:.1}\">{text}</text></g>",
                span.kind,
                x + 6.0,
                y + height / 2.0 + 4.0
            ));
        }
    }

    /// Says what is wrong in a lane, as long as that lasts, and marks what happened there in a moment.
    fn words(&mut self, place: Site, lasting: &[&Track], y: f64) {
        let (from, to) = (self.from, self.to);
        let lasting = lasting.iter().flat_map(|track| &track.0);
        let lasting = lasting.filter(|span| span.from < to && span.to > from);
        let lasting = lasting.map(|span| (span.from.max(from), span.kind, "", span.word.as_str()));
        let marked = self.film.told.iter().filter(|told| told.trouble && told.place == Some(place));
        let marked = marked.filter(|told| self.shows(told.at));
        let marked = marked.map(|told| (told.at, "trouble", "▾", told.what.as_str()));
        let mut words: Vec<_> = lasting.chain(marked).collect();
        words.sort();
        let mut free = [0.0; 2];
        for (at, kind, mark, word) in words {
            let length = LETTER * (word.chars().count() + 2) as f64;
            let (moment, word) = (self.x(at), escape(word));
            let fits = moment + length < WIDTH;
            let (x, word) = if fits {
                (moment, format!("{mark} {word}"))
            } else {
                (moment - length, format!("{word} {mark}"))
            };
            let Some(row) = free.iter().position(|free| *free <= x) else { continue };
            free[row] = x + length;
            let (side, x) = if fits { ("after", moment + 3.0) } else { ("before", moment - 3.0) };
            let y = y + 12.0 + row as f64 * 13.0;
            writeln!(self.words, r#"<text class="{kind} {side}" x="{x:.1}" y="{y}">{}</text>"#, word.trim())
                .expect("writing to a string");
        }
    }

    /// The moment from which on something was wrong, and how long it stayed so.
    fn violation(&mut self, bottom: f64) {
        let Some((at, violation)) = self.film.violation.as_ref().filter(|(at, _)| self.shows(*at)) else {
            return;
        };
        self.bars(&self.film.wrong, 18.0, bottom - 18.0);
        let (x, what) = (self.x(*at), escape(&violation.to_string()));
        self.add(format_args!(r#"<path class="violation" d="M{x:.1} 18V{bottom}"/>"#));
        let side = if x > WIDTH / 2.0 { "before" } else { "after" };
        self.add(format_args!(r#"<text class="violation {side}" x="{x:.1}" y="13">{what}</text>"#));
    }

    /// A line for each line of the story, seen when that is chosen.
    fn moments(&mut self, bottom: f64) {
        for (nth, told) in self.film.told.iter().enumerate() {
            if !self.shows(told.at) {
                continue;
            }
            let x = self.x(told.at);
            self.add(format_args!(r#"<path class="moment" id="at-{nth}" d="M{x:.1} 18V{bottom}"/>"#));
        }
    }
}

/// From when until when, in seconds.
fn times(span: &Span, end: u64) -> String {
    format!("{:.3} to {:.3} s", span.from as f64 / 1e6, span.to.min(end) as f64 / 1e6)
}
