//! `primacy-sim predict`: the outage and data loss of a user's cluster under each kind of fault.

use anyhow::{Context, Result, bail};
use clap::Args;
use primacy_core::Span;
use primacy_sim::cluster::{self, Cluster, parse_span};
use primacy_sim::junit::{self, Case};
use primacy_sim::predict::{self, Fault, Limits, Report, printable};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

#[derive(Args)]
pub(crate) struct Options {
    /// A topology file, or the configuration files of all members.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// A second configuration to show beside the first, given in the same way.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    compare: Vec<PathBuf>,
    /// Simulate only these faults, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    fault: Vec<String>,
    /// The number of runs per fault.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    runs: u64,
    /// Replay this run of --fault, and print its trace.
    #[arg(long, requires = "fault", conflicts_with_all = ["compare", "runs", "max_outage", "max_loss", "json", "out", "junit"])]
    seed: Option<u64>,
    /// Exit with 1 if any run has a longer outage, such as 10s, or needs an operator.
    #[arg(long, value_name = "DURATION", value_parser = parse_span)]
    max_outage: Option<Span>,
    /// Exit with 1 if any run puts more acknowledged commits at risk.
    #[arg(long, value_name = "COMMITS")]
    max_loss: Option<u64>,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
    /// Also write prediction.html and prediction.json to this directory.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Also write the results to this file as JUnit XML, with one case for each fault.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// Returns the exit code: 1 if a limit is exceeded or an invariant is violated, and 2 if the input is invalid.
pub(crate) fn command(options: &Options) -> i32 {
    match run(options) {
        Ok(passed) => i32::from(!passed),
        Err(error) => {
            let message = printable(&format!("{error:#}"));
            eprintln!("error: {message}");
            if let Some(path) = &options.junit {
                let case = Case { name: "input".to_owned(), seconds: None, failure: Some(message) };
                // The error above may be that this file is not writable.
                let _ = junit::write(path, "sim predict", &[case]);
            }
            2
        }
    }
}

fn run(options: &Options) -> Result<bool> {
    options.junit.as_deref().map(junit::prepare).transpose()?;
    let configurations = [&options.files, &options.compare].into_iter().filter(|files| !files.is_empty());
    let clusters = configurations.clone().map(|files| cluster::load(files)).collect::<Result<Vec<_>>>()?;
    let selected = select(&clusters, &options.fault)?;
    if let Some(seed) = options.seed {
        let [fault] = selected[0][..] else { bail!("--seed replays one run; name one fault with --fault") };
        let sample = predict::replay(&clusters[0], fault, seed)?;
        print(&predict::sample_text(&sample))?;
        return Ok(sample.violation.is_none());
    }
    if let Some(directory) = &options.out {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("--out: could not create {}", directory.display()))?;
    }
    let mut reports = Vec::new();
    for ((files, cluster), faults) in configurations.zip(clusters).zip(selected) {
        let files: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        let effects = predict::predict(&cluster, &faults, options.runs).with_context(|| files.join(" "))?;
        reports.push(Report { files, cluster, effects });
    }
    let mut limits = Limits::default();
    (limits.outage, limits.loss) = (options.max_outage, options.max_loss);
    let json = format!("{:#}\n", predict::json(&reports, limits));
    print(&if options.json { json.clone() } else { predict::text(&reports, limits) })?;
    if let Some(directory) = &options.out {
        write(&directory.join("prediction.json"), &json)?;
        write(&directory.join("prediction.html"), &predict::html(&reports, limits))?;
    }
    if let Some(path) = &options.junit {
        junit::write(path, "sim predict", &predict::cases(&reports, limits))?;
    }
    Ok(reports.iter().all(|report| report.failures(limits).is_empty()))
}

/// For each cluster, its faults that have one of these names; all if there is no name.
fn select(clusters: &[Cluster], names: &[String]) -> Result<Vec<Vec<Fault>>> {
    let (mut known, mut selected) = (Vec::new(), Vec::new());
    for cluster in clusters {
        let mut faults = Fault::all(cluster);
        let new: Vec<_> =
            faults.iter().map(|it| it.name(cluster)).filter(|name| !known.contains(name)).collect();
        known.extend(new);
        faults.retain(|fault| names.is_empty() || names.contains(&fault.name(cluster)));
        selected.push(faults);
    }
    match names.iter().find(|name| !known.contains(name)) {
        Some(name) => bail!("--fault: this cluster has no fault {name:?}; choose from {}", known.join(", ")),
        None => Ok(selected),
    }
}

/// Writes to stdout. A reader such as `head` may close it early.
fn print(text: &str) -> Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(error).context("could not write the report")
        }
        _ => Ok(()),
    }
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("--out: could not write {}", path.display()))?;
    eprintln!("wrote {}", printable(&path.display().to_string()));
    Ok(())
}
