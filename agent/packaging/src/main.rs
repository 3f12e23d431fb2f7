//! `cargo package-release`: builds the packages and prints their paths.

use std::process::ExitCode;

use clap::Parser;
use primacy_packaging::Options;

fn main() -> ExitCode {
    match primacy_packaging::build(&Options::parse()) {
        Ok(packages) => {
            packages.iter().for_each(|package| println!("{}", package.display()));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("package-release: {error:#}");
            ExitCode::FAILURE
        }
    }
}
