//! The library outside PostgreSQL. The tests with a real server are in `agent/postgres/tests/server/commit_library.rs`.
#![allow(clippy::disallowed_methods, reason = "tests start their own programs")]

use primacy_commit::{CHECK_ANSWER, CHECK_VARIABLE, FILE_NAME, LIBRARY};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The functions that the library may import. An import that a program cannot resolve would prevent its start.
const IMPORTS: [&str; 12] = [
    "__errno_location",
    "abort",
    "close",
    "dlsym",
    "getenv",
    "open",
    "raise",
    "read",
    "shutdown",
    "sigaction",
    "timer_create",
    "timer_settime",
];

/// Further imports, most of which depend on the compiler.
const BASIC_IMPORTS: [&str; 7] = ["bcmp", "memcmp", "memcpy", "memmove", "memset", "strlen", "write"];

/// A program with PostgreSQL's symbols. It reports the version in its argument, and prints what the library does to it.
const IMITATION: &str = r#"
#include <stdio.h>
void (*shmem_startup_hook)(void);
void *ProcessUtility_hook, *MyProcPort, *ActivePortal, *WalReceiverFunctions;
int QueryCancelPending, ProcDiePending, PostmasterPid, InterruptHoldoffCount, synchronous_commit;
long XactLastRecEnd, proc_exit_inprogress;
static const char *version;
const char *GetConfigOption(void) { return version; }
#define REPORT(name) void name(void) { puts(#name); }
REPORT(assign_synchronous_commit) REPORT(DefineCustomBoolVariable) REPORT(RegisterXactCallback)
REPORT(standard_ProcessUtility) REPORT(CreateCommandTag) REPORT(GetCommandTagName)
REPORT(GetTopTransactionIdIfAny) REPORT(IsTransactionBlock) REPORT(IsLogicalWorker) REPORT(ProcessInterrupts)
REPORT(replorigin_session_get_progress) REPORT(GetFlushRecPtr) REPORT(SyncRepWaitForLSN) REPORT(XLogFlush)
int main(int count, char **arguments) {
    version = arguments[1];
    for (int start = 0; start < 2 && shmem_startup_hook; start++) shmem_startup_hook();
    if (ProcessUtility_hook) puts("ProcessUtility_hook");
    return 0;
}
"#;

fn write_library(test: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(test);
    fs::create_dir_all(&directory).unwrap();
    let path = directory.join(FILE_NAME);
    fs::write(&path, LIBRARY).unwrap();
    path
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Compiles `source`, and returns a command that runs it with the library.
fn preloaded(library: &Path, source: &str) -> Command {
    let program = library.with_file_name("program");
    let file = program.with_extension("c");
    fs::write(&file, source).unwrap();
    output(Command::new("cc").arg("-rdynamic").arg(file).arg("-o").arg(&program));
    let mut command = Command::new(program);
    command.current_dir(library.parent().unwrap()).env("LD_PRELOAD", format!("./{FILE_NAME}"));
    command
}

#[test]
fn imports_only_known_functions_and_exports_nothing() {
    let symbols = output(Command::new("nm").arg("--dynamic").arg(write_library("imports")));
    let mut imports = Vec::new();
    for line in symbols.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["U", symbol] => imports.extend(symbol.split('@').next()),
            ["w", _] => {}
            _ => panic!("the library exports a symbol: {line}"),
        }
    }
    imports.retain(|name| !BASIC_IMPORTS.contains(name));
    imports.sort_unstable();
    assert_eq!(imports, IMPORTS);
}

#[test]
fn installs_its_hooks_once_and_only_in_known_versions() {
    let library = write_library("versions");
    let effects = |version| output(preloaded(&library, IMITATION).arg(version));
    for version in ["140000", "190003"] {
        assert_eq!(effects(version), "DefineCustomBoolVariable\nRegisterXactCallback\nProcessUtility_hook\n");
    }
    for version in ["130022", "200000", "unknown"] {
        assert_eq!(effects(version), "", "{version}");
    }
}

#[test]
fn does_nothing_in_a_program_that_lacks_a_symbol() {
    let library = write_library("symbols");
    let variable = CHECK_VARIABLE.to_str().unwrap();
    let effects = |source: &str| output(preloaded(&library, source).arg("150000").env(variable, "1"));
    assert!(effects(IMITATION).starts_with(CHECK_ANSWER));
    assert_eq!(effects(&IMITATION.replace("REPORT(IsLogicalWorker)", "")), "");
}
