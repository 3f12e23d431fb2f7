//! The report as one HTML page, without scripts or references to other files.

use super::plot::{Measure, plot};
use super::report::{COLUMNS, LABELS, Limits, Report, cells, commits, fault_names, seconds};
use crate::picture::escape::escape;

const MEASURES: [Measure; 2] = [
    Measure {
        title: "Outage in seconds",
        of: |it| &it.outage,
        unit: 1e6,
        unbounded: "operator",
        format: seconds,
    },
    Measure { title: "Commits at risk", of: |it| &it.loss, unit: 1.0, unbounded: "all", format: commits },
];

/// Formats one report, or two side by side.
pub fn html(reports: &[Report], limits: Limits) -> String {
    let titles: Vec<_> = reports.iter().map(|report| escape(&report.title())).collect();
    let settings = columns(reports, |report| {
        let rows = report
            .settings()
            .into_iter()
            .map(|(key, value)| format!("<dt>{key}</dt><dd>{}</dd>", escape(&value)));
        format!("<dl>{}</dl>", rows.collect::<String>())
    });
    let mut body = format!("<h1>Predicted outage and data loss</h1>{settings}");
    if reports.iter().any(|report| !report.failures(limits).is_empty()) {
        body += &format!(
            "<h2 class=\"failed\">Failed</h2>{}",
            columns(reports, |it| cases(&it.failures(limits)))
        );
    }
    for measure in &MEASURES {
        body += &format!("<h2>{}</h2><p>Each stroke is a run, and the dot is the median.</p>", measure.title);
        body += &plot(reports, measure);
    }
    body += &format!("<h2>Figures</h2>{}", table(reports));
    body +=
        &format!("<h2>Needs an operator</h2>{}", columns(reports, |report| cases(&report.interventions())));
    let replay =
        |report: &Report| format!("<code>{}</code>", escape(&report.replay_command("FAULT", "SEED")));
    body += &format!("<h2>Replaying a run</h2>{}", columns(reports, replay));
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <title>Primacy: {}</title>\n<style>\n{}</style>\n{body}\n</html>\n",
        titles.join(" and "),
        include_str!("style.css")
    )
}

/// One column for each configuration.
fn columns(reports: &[Report], content: impl Fn(&Report) -> String) -> String {
    let column = |(index, report): (usize, &Report)| {
        format!("<div><h3 class=\"series{index}\">{}</h3>{}</div>", heading(reports, index), content(report))
    };
    format!("<div class=\"columns\">{}</div>", reports.iter().enumerate().map(column).collect::<String>())
}

fn heading(reports: &[Report], index: usize) -> String {
    let title = escape(&reports[index].title());
    if reports.len() > 1 { format!("{}: {title}", LABELS[index]) } else { title }
}

fn cases(cases: &[(String, String)]) -> String {
    let item = |(text, command): &(String, String)| {
        format!("<li>{}<code>{}</code></li>", escape(text), escape(command))
    };
    if cases.is_empty() {
        "<p>None.</p>".to_owned()
    } else {
        format!("<ul>{}</ul>", cases.iter().map(item).collect::<String>())
    }
}

fn table(reports: &[Report]) -> String {
    let mut html = "<div class=\"scroll\"><table><tr><th rowspan=\"3\">Fault</th>".to_owned();
    for index in 0..reports.len() {
        html += &format!(
            "<th colspan=\"{}\" class=\"series{index}\">{}</th>",
            COLUMNS.len(),
            heading(reports, index)
        );
    }
    let groups =
        "<th colspan=\"4\">Outage (s)</th><th colspan=\"3\">Commits at risk</th>".repeat(reports.len());
    let headings = COLUMNS.map(|column| format!("<th>{column}</th>")).concat().repeat(reports.len());
    html += &format!("</tr><tr>{groups}</tr><tr>{headings}</tr>");
    for name in fault_names(reports) {
        let description =
            reports.iter().find_map(|report| report.effect(name)).map_or("", |it| &it.description);
        html += &format!("<tr><th scope=\"row\">{}<small>{}</small></th>", escape(name), escape(description));
        html.extend(
            reports
                .iter()
                .flat_map(|report| cells(report.effect(name)))
                .map(|cell| format!("<td>{cell}</td>")),
        );
        html += "</tr>";
    }
    html + "</table></div>"
}
