//! Runs `lab demo` for `cargo demo`. It builds without the feature `full`, and so without most of the lab.

use std::process::ExitCode;

use anyhow::Result;
use primacy_tests::demo;
use primacy_tests::lab::interrupt::Interrupt;
use primacy_tests::lab::{EtcdOptions, Options, rerun_as_root, run_internal_process};
use primacy_tests::system::command::is_root;
use primacy_tests::system::paths;

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run() -> Result<bool> {
    let arguments: Vec<String> = std::env::args().collect();
    if let Some(result) = run_internal_process(&arguments) {
        return result.map(|()| true);
    }
    if !is_root() {
        // Ctrl-C also reaches the child process. Ignore it here and wait for the child to exit.
        let _interrupt = Interrupt::listen()?;
        return rerun_as_root(&[]);
    }
    demo::run(&Options {
        has_spares: false,
        name: "demo".to_owned(),
        agent: paths::agent(),
        dynamic: vec![("synchronous_mode".to_owned(), "quorum".to_owned())],
        etcd: EtcdOptions { is_managed: true, uses_init: true, ..EtcdOptions::default() },
    })
}
