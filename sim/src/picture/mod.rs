//! A run as a picture: one HTML file that needs nothing else.

mod figure;
pub mod recording;

use crate::engine::Engine;
use crate::plan::Plan;
use anyhow::{Context, Result};
use recording::{Recording, TraceLine};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
deprecated_aliases!(picture);
/// At most so much is drawn before something goes wrong.
const BEFORE_US: u64 = 20_000_000;
/// So much is drawn before the trouble that it began with.
const LEAD_US: u64 = 1_500_000;
/// So much of a whole run is drawn side by side.
const ROW_US: u64 = 30_000_000;

/// Where the pictures of failing seeds are.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target").join("sim")
}

/// Runs a plan once more and draws it. `replay` is the command that shows it again.
///
/// # Errors
/// A file that can't be written.
pub fn write(path: &Path, engine: Engine, seed: u64, plan: &Plan, replay: &str) -> Result<()> {
    let text = page(&engine.record(seed, plan), seed, plan, replay);
    let place = || format!("write {}", path.display());
    path.parent().map_or(Ok(()), fs::create_dir_all).with_context(place)?;
    fs::write(path, text).with_context(place)
}

/// The whole page.
fn page(film: &Recording, seed: u64, plan: &Plan, replay: &str) -> String {
    let mut body = head(film, seed, plan, replay);
    let rows = (0..film.end).step_by(ROW_US as usize);
    let rows: String = rows.map(|from| figure::detail(film, from, from + ROW_US, false)).collect();
    match seconds_that_matter(film, plan) {
        Some((from, to)) => {
            body += &figure::detail(film, from, to, true);
            body += LEGEND;
            let (before, now) = film.told.split_at(film.told.partition_point(|told| told.at < from));
            body += &format!("<h2>What was told</h2>\n{}", story(now, before.len(), true));
            body += &format!("<h2>The whole run</h2>\n{}", figure::overview(film, (from, to)));
            let before = story(before, 0, false);
            body += &format!(
                "<details><summary>all of it, and what was told before</summary>\n{rows}{before}</details>\n"
            );
        }
        None => body += &format!("{rows}{LEGEND}<h2>What was told</h2>\n{}", story(&film.told, 0, false)),
    }
    let style = include_str!("style.css");
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width\">\n<title>seed {seed}</title>\n<style>\n{style}</style>\n{body}</html>\n"
    )
}

/// What was broken, in which plan, and how to see it again.
fn head(film: &Recording, seed: u64, plan: &Plan, replay: &str) -> String {
    let (what, when) = match &film.violation {
        Some((at, violation)) => (escape(&violation.to_string()), format!(", at {:.3} s", *at as f64 / 1e6)),
        None => ("nothing is wrong".to_owned(), String::new()),
    };
    let mut troubles: Vec<_> = plan.troubles.iter().collect();
    troubles.sort_by_key(|trouble| trouble.at_ms);
    let troubles: String =
        troubles.iter().map(|trouble| format!("{}\n", escape(trouble.to_string().trim_start()))).collect();
    let (knobs, replay) = (escape(&plan.knobs.to_string()), escape(replay));
    format!(
        "<p class=\"seed\">seed {seed}{when}</p>\n<h1>{what}</h1>\n<dl>\n<dt>troubles<dd><pre>{troubles}</pre>\n\
         <dt>replay<dd><code>{replay}</code>\n<dt>plan<dd>{knobs}\n</dl>\n"
    )
}

/// From a little before the trouble it began with to the end, if something went wrong.
fn seconds_that_matter(film: &Recording, plan: &Plan) -> Option<(u64, u64)> {
    let (at, _) = film.violation.as_ref()?;
    let earliest = at.saturating_sub(BEFORE_US);
    let begun = plan.troubles.iter().map(|trouble| trouble.at_ms * 1_000);
    let first = begun.filter(|begun| (earliest..*at).contains(begun)).min();
    let from = first.map_or(earliest, |begun| begun.saturating_sub(LEAD_US));
    Some((from, film.end.max(from + 1)))
}

/// Lines of the story, the first with this number; linked to the figure if they are in it.
fn story(told: &[TraceLine], first: usize, linked: bool) -> String {
    let mut text = String::from("<table>\n");
    for (nth, TraceLine { at, place, trouble, what }) in (first..).zip(told) {
        let (kind, what) = (if *trouble { "trouble" } else { "fact" }, escape(what));
        let who = place.filter(|_| !trouble).map_or(String::new(), |host| host.to_string());
        let time = format!("{:.3}", *at as f64 / 1e6);
        let time = if linked { format!("<a href=\"#at-{nth}\">{time}</a>") } else { time };
        writeln!(text, "<tr class=\"{kind}\"><td>{time}<td>{who}<td>{what}").expect("writing to a string");
    }
    text + "</table>\n"
}

/// Text as it stands in HTML and SVG.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

const LEGEND: &str = include_str!("legend.html");

#[cfg(test)]
mod tests;
