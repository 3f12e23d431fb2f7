//! Compiles `library/` into the shared object that this crate embeds.
#![allow(clippy::disallowed_methods, reason = "a build script, which is not part of the agent")]

use std::env;
use std::path::PathBuf;
use std::process::Command;

/// The architectures whose C library has the structures and constants that `library/sys.rs` declares.
const ARCHITECTURES: [&str; 4] = ["x86_64", "aarch64", "powerpc64", "riscv64"];

/// Link-time optimization removes the references to Rust's unwinder, which no program could resolve.
const CODE_OPTIONS: [&str; 5] = ["panic=abort", "lto", "opt-level=2", "codegen-units=1", "strip=symbols"];

fn main() {
    println!("cargo::rerun-if-changed=library");
    println!("cargo::rerun-if-changed=src/names.rs");
    let output = PathBuf::from(variable("OUT_DIR")).join("library.so");
    let is_known = ARCHITECTURES.contains(&variable("CARGO_CFG_TARGET_ARCH").as_str());
    if !is_known || variable("CARGO_CFG_TARGET_POINTER_WIDTH") != "64" {
        println!("cargo::warning=the commit library does not support this architecture");
        std::fs::write(output, []).expect("the output directory is writable");
        return;
    }
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.args(["library/lib.rs", "--crate-name=primacy_commit", "--crate-type=cdylib", "--edition=2024"]);
    rustc.arg("--target").arg(variable("TARGET")).arg("-o").arg(output);
    for option in CODE_OPTIONS {
        rustc.args(["-C", option]);
    }
    if variable("CARGO_CFG_TARGET_ENV") == "musl" {
        rustc.args(["-C", "target-feature=-crt-static"]);
    }
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg("-C").arg(format!("linker={linker}"));
    }
    let status = rustc.status().expect("rustc can be run");
    assert!(status.success(), "could not compile the commit library");
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"))
}
