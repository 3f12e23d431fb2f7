//! Interrupting a `restore_command`. The startup process does nothing else while one runs.

use crate::process::Postmaster;
use crate::process::children::{Process, children_of};
use primacy_os::proc;
use rustix::process::Signal;
use std::path::Path;

/// Wraps a command so that it can be interrupted. PostgreSQL shuts down if the shell dies from a signal, but takes exit status 1 to
/// mean that the archive lacks the file. The line break ends a comment in the command.
pub(crate) fn interruptible(command: &str) -> String {
    format!("trap 'exit 1' USR2; ( {command}\n); exit $?")
}

/// Fails if the fetched segment would replace WAL in `pg_wal` that it lacks. Recovery prefers the archive, and compares nothing.
///
/// A `.partial` segment has only zeros from the first difference on. A segment of a copy of the primary differs in the header of a
/// record, just before or after the pointer to its predecessor, which both files share. Recycled or lost blocks have no such pointer.
const KEEP_LOCAL_WAL: &str = "l=pg_wal/%f; case %f in *.*) exit 0 ;; esac; [ -f $l ] || exit 0; \
    w() { echo $(od -An -td8 -j$2 -N8 \"$1\" 2>/dev/null); }; b=$(w \"%p\" 8); [ \"$(w $l 8)\" = \"$b\" ] || exit 0; \
    n=$(LC_ALL=C cmp $l \"%p\" 2>/dev/null | { IFS=' ,' read x x x x n x; echo $n; }); [ \"$n\" ] || exit 0; \
    [ $(tail -c +$n \"%p\" | tr -d '\\0' | head -c 1 | wc -c) = 1 ] || exit 1; d=$(((n - 1) / 8 * 8)); \
    prev() { x=$(w $l $1); [ \"$x\" = \"$(w \"%p\" $1)\" ] && [ \"${x:-0}\" -gt $((b - $(wc -c < $l))) ] && [ $x -lt $((b + n)) ]; }; \
    [ \"$(w $l $d)\" != 0 ] && { prev $((d + 8)) || { [ $((n - d)) -gt 4 ] && prev $((d - 8)); }; } || exit 0; \
    echo \"not restoring %f: it differs from the local WAL; another server may have archived it\" >&2; exit 1";

/// Makes `command` fail instead of replacing local WAL with another server's.
pub(crate) fn keeping_local_wal(command: &str) -> String {
    format!("( {command}\n) || exit; {KEEP_LOCAL_WAL}")
}

/// Makes `command` fail for a segment that does not end before the position in the file `limit`, if that exists. The position has 24
/// hexadecimal digits, the timeline first. `segment` is the segment size in bytes.
pub(crate) fn below_limit(command: &str, limit: &Path, segment: u64) -> String {
    let path = limit.to_string_lossy().replace('\'', "'\\''").replace('%', "%%");
    let last_byte = format!("$(printf %%.16s%%08X $f $(((0x${{f#????????????????}} + 1) * {segment} - 1)))");
    format!(
        "f=%f; end=$(cat '{path}' 2>/dev/null); \
         case $f in *.*) ;; *) [ -z \"$end\" ] || [ {last_byte} \\< \"$end\" ] || exit 1 ;; esac; {command}"
    )
}

/// Whether the shell has installed the trap of [`interruptible`]. It has not if an older agent wrote the
/// command.
pub(crate) fn is_interruptible(shell: Process) -> bool {
    let caught = proc::status(shell.pid).map(|status| status.sigcgt);
    // Check the process name too: between fork and exec, the child still has the startup process's signal
    // handlers.
    proc::stat(shell.pid).is_ok_and(|stat| !crate::util::programs::is_named(&stat.comm, "postgres"))
        && caught.is_some_and(|mask| mask & (1 << (Signal::USR2.as_raw() - 1)) != 0)
}

/// Interrupts a `restore_command`. The shell runs its trap only after its children have exited, so they are
/// killed.
pub(crate) fn interrupt_shell(shell: Process) {
    shell.signal(Signal::USR2);
    kill_descendants(shell);
}

fn kill_descendants(parent: Process) {
    for child in children_of(parent.pid).ok().flatten().unwrap_or_default() {
        // Stop the child before killing its descendants, or a script would continue with its next step.
        child.signal(Signal::STOP);
        kill_descendants(child);
        child.signal(Signal::KILL);
    }
}

impl Postmaster {
    pub(crate) fn restore_shell(&self) -> Option<Process> {
        children_of(self.startup()?.0).ok()??.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::{below_limit, keeping_local_wal};
    use std::fs;
    use std::process::Command;

    const BASE: u64 = 0x1_0700_0000;
    const NAME: &str = "000000020000000100000007";

    /// Three pages at `address`, of which `valid` have a header, with these words at their offsets.
    fn segment(address: u64, valid: usize, words: &[(usize, u64)]) -> Vec<u8> {
        let mut bytes = vec![0; 3 * 8192];
        let headers = (0..valid).map(|page| (page * 8192 + 8, address + page as u64 * 8192));
        for (offset, word) in headers.chain(words.iter().copied()) {
            bytes[offset..offset + 8].copy_from_slice(&word.to_ne_bytes());
        }
        bytes
    }

    #[test]
    fn only_other_wal_prevents_a_restore() {
        let directory = std::env::temp_dir().join(format!("primacy-restore-{}", std::process::id()));
        fs::create_dir_all(directory.join("pg_wal")).unwrap();
        let archived = segment(BASE, 3, &[(400, 70), (408, BASE + 320), (416, 0x2020 << 32)]);
        fs::write(directory.join("archived"), &archived).unwrap();
        let restore = |command: &str, local: Vec<u8>| {
            fs::write(directory.join("pg_wal").join(NAME), local).unwrap();
            let line = keeping_local_wal(command).replace("%f", NAME).replace("%p", "pg_wal/RECOVERYXLOG");
            Command::new("sh").args(["-c", &line]).current_dir(&directory).output().unwrap().status.code()
        };
        let cases = [
            ("equal", archived.clone(), 0),
            ("a lost block", [&archived[..400], &[0; 7792], &archived[8192..]].concat(), 0),
            ("longer", [&archived[..20000], &[1; 4576]].concat(), 1),
            ("shorter", segment(BASE, 1, &[]), 0),
            ("recycled", segment(BASE - (1 << 24), 3, &[(400, 71)]), 0),
            (
                "shorter, in a recycled file",
                segment(BASE, 1, &[(400, 70), (408, 9), (416, 0x2020), (8200, 9)]),
                0,
            ),
            ("another record", segment(BASE, 1, &[(400, 71), (408, BASE + 320)]), 1),
            ("another checksum", segment(BASE, 1, &[(400, 70), (408, BASE + 320), (416, 0x2121 << 32)]), 1),
        ];
        for (case, local, code) in cases {
            assert_eq!(restore("cp archived %p # comment", local), Some(code), "{case}");
        }
        assert_eq!(restore("exit 7", Vec::new()), Some(7));
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn only_complete_segments_are_restored() {
        let limit = std::env::temp_dir().join(format!("primacy's 100% {}", std::process::id()));
        let is_restored = |name: &str| {
            let line =
                crate::archive::restore::expand_placeholders(&below_limit("true", &limit, 1 << 24), name, "");
            Command::new("sh").args(["-c", &line]).status().unwrap().success()
        };
        assert!(is_restored(NAME), "there is no limit");
        for (end, expected) in [("000000020000000107F00000", false), ("000000020000000108000000", true)] {
            fs::write(&limit, end).unwrap();
            assert_eq!(is_restored(NAME), expected, "{end}");
        }
        let others = ["0000000100000002000000FF", "00000003.history", "000000030000000100000007"];
        assert_eq!(others.map(is_restored), [true, true, false]);
        fs::remove_file(&limit).unwrap();
    }
}
