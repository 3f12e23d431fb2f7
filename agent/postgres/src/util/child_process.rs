//! Runs PostgreSQL's programs and the user's commands as child processes. Cancelling an operation kills the
//! whole process group.

use crate::error::Error;
use crate::settings::Settings;
use crate::util::programs;
use crate::util::progress::ProgressTracker;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process_group, set_parent_process_death_signal};
use std::ffi::{OsStr, OsString};
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout_at};

/// How many characters from the end of a failed program's standard error go into the error message.
const ERROR_CHARS_MAX: usize = 400;
/// The bytes kept of each streamed output line. A commit record's line can be very long, because it lists
/// every changed object.
const LINE_MAX: usize = 64 << 10;
/// The bytes kept from the end of standard error while the output is streamed.
const STDERR_MAX: usize = 64 << 10;
/// The interval between checks that a program still makes progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prefixes of the environment variables that PostgreSQL's programs inherit: library paths, locale data, Kerberos and
/// TLS. Variables such as `PGDATA`, `PGHOST` or `PGOPTIONS` would redirect them and are not inherited.
const INHERITED: [&str; 12] = [
    "LD_",
    "NSS_WRAPPER_",
    "LOCPATH",
    "ICU_DATA",
    "KRB5",
    "GSS_",
    "PGKRBSRVNAME",
    "PGGSS",
    "PGSSL",
    "OPENSSL_",
    "SSL_CERT_",
    "TZDIR",
];

/// Prefixes of the variables from which `initdb` derives the locale, encoding and time zone of a new cluster.
const LOCALE: [&str; 3] = ["LANG", "LC_", "TZ"];

fn variables(prefixes: &[&str]) -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os()
        .filter(|(name, _)| prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)))
}

impl Settings {
    /// A program of PostgreSQL. Its output is parsed, so it runs in the C locale and in UTC; only `initdb` gets the
    /// user's locale.
    pub(crate) fn program(&self, name: &'static str) -> Program {
        let mut command = Command::from(primacy_os::command(programs::path(&self.bin_dir, name)));
        command.env_clear().env("PATH", "/usr/bin:/bin").envs(variables(&INHERITED));
        if name == "initdb" {
            command.envs(variables(&LOCALE));
        } else {
            command.env("LC_ALL", "C").env("TZ", "UTC");
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.process_group(0).kill_on_drop(true);
        die_with_this_thread(&mut command);
        Program { name, command }
    }

    /// A shell command of the user's, run as PostgreSQL would run it: in the data directory, with the agent's
    /// environment.
    pub(crate) fn command(&self, name: &'static str, line: &str) -> Program {
        let mut command = Command::from(primacy_os::command("sh"));
        command.arg("-c").arg(line).current_dir(&self.data_dir).stdin(Stdio::null());
        command.process_group(0).kill_on_drop(true);
        die_with_this_thread(&mut command);
        Program { name, command }
    }
}

/// A program about to be run.
pub(crate) struct Program {
    name: &'static str,
    command: Command,
}

impl Program {
    /// A hook, given as a program and its arguments. It inherits the agent's environment.
    pub(crate) fn hook(name: &'static str, argv: &[String]) -> Program {
        let (program, argv) =
            argv.split_first().map_or(("true", argv), |(first, rest)| (first.as_str(), rest));
        let mut command = Command::from(primacy_os::command(program));
        command.args(argv).stdin(Stdio::null()).process_group(0).kill_on_drop(true);
        die_with_this_thread(&mut command);
        Program { name, command }
    }

    pub(crate) fn env(mut self, name: &str, value: &str) -> Program {
        self.command.env(name, value);
        self
    }

    pub(crate) fn in_dir(mut self, dir: &std::path::Path) -> Program {
        self.command.current_dir(dir);
        self
    }

    pub(crate) fn input_from(mut self, input: impl Into<Stdio>) -> Program {
        self.command.stdin(input);
        self
    }

    /// Redirects standard output and standard error.
    pub(crate) fn output_to(mut self, out: impl Into<Stdio>, err: impl Into<Stdio>) -> Program {
        self.command.stdout(out).stderr(err);
        self
    }

    /// Replaces the whole environment.
    pub(crate) fn environment(mut self, variables: &[(String, String)]) -> Program {
        self.command.env_clear().envs(variables.iter().cloned());
        self
    }

    pub(crate) fn arg(mut self, arg: impl AsRef<OsStr>) -> Program {
        self.command.arg(arg);
        self
    }

    pub(crate) fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Program {
        self.command.args(args);
        self
    }

    /// Runs the program and returns its standard output. Fails if the program does.
    pub(crate) async fn run(self, deadline: Instant) -> Result<String, Error> {
        let finished = self.finish(deadline).await?;
        if finished.succeeded { Ok(finished.out) } else { Err(finished.into_error()) }
    }

    /// Runs the program with its output discarded, and returns its exit code; `None` if a signal ended it.
    pub(crate) async fn code(mut self, deadline: Instant) -> Result<Option<i32>, Error> {
        self.command.stdout(Stdio::null()).stderr(Stdio::null());
        Ok(self.status(deadline).await?.code())
    }

    /// As [`Program::code`], with standard error appended to `log`.
    pub(crate) async fn code_logged(
        mut self,
        log: std::fs::File,
        deadline: Instant,
    ) -> Result<Option<i32>, Error> {
        self.command.stdout(Stdio::null()).stderr(log);
        Ok(self.status(deadline).await?.code())
    }

    /// Runs the program without capturing its output, and fails if the program does. Its background processes
    /// keep running.
    pub(crate) async fn succeed(self, deadline: Instant) -> Result<(), Error> {
        let program = self.name;
        let status = self.status(deadline).await?;
        if status.success() { Ok(()) } else { Err(Error::Program { program, words: status.to_string() }) }
    }

    async fn status(mut self, deadline: Instant) -> Result<ExitStatus, Error> {
        let child = self.command.spawn().map_err(Error::io(format!("run {}", self.name)))?;
        let mut running = Running(child);
        let ended = timeout_at(deadline, running.0.wait()).await.map_err(|_| Error::TimedOut(self.name))?;
        ended.map_err(Error::io(format!("wait for {}", self.name)))
    }

    /// Starts the program as a [`Coprocess`].
    pub(crate) fn coprocess(mut self) -> Result<Coprocess, Error> {
        let child = self.command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut running = Running(child.map_err(Error::io(format!("run {}", self.name)))?);
        let (input, output) = running.0.stdin.take().zip(running.0.stdout.take()).expect("both are pipes");
        Ok(Coprocess { input, output: BufReader::new(output), running })
    }

    /// Runs the program and captures its output. A non-zero exit status is not an error.
    pub(crate) async fn finish(mut self, deadline: Instant) -> Result<ProgramOutput, Error> {
        let child = self.command.spawn().map_err(Error::io(format!("run {}", self.name)))?;
        let mut running = Running(child);
        let output = timeout_at(deadline, running.output()).await.map_err(|_| Error::TimedOut(self.name))?;
        let (succeeded, out, err) = output.map_err(Error::io(format!("wait for {}", self.name)))?;
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Ok(ProgramOutput { name: self.name, succeeded, out: text(out), err: text(err) })
    }

    /// Like [`Program::finish`], but passes each line of standard output to a callback instead of keeping it,
    /// because the output may not fit into memory. Lines are truncated to [`LINE_MAX`].
    pub(crate) async fn stream_lines(
        mut self,
        deadline: Instant,
        on_line: impl FnMut(&str),
    ) -> Result<ProgramOutput, Error> {
        let child = self.command.spawn().map_err(Error::io(format!("run {}", self.name)))?;
        let mut running = Running(child);
        let streamed =
            timeout_at(deadline, running.streamed(on_line)).await.map_err(|_| Error::TimedOut(self.name))?;
        let (succeeded, err) = streamed.map_err(Error::io(format!("wait for {}", self.name)))?;
        Ok(ProgramOutput { name: self.name, succeeded, out: String::new(), err })
    }

    /// Runs the program for as long as it makes progress. The callback gets each line of standard error, and
    /// returns true for progress reports, which are left out of error messages.
    pub(crate) async fn watch(
        mut self,
        tracker: &mut ProgressTracker,
        deadline: Instant,
        on_line: impl FnMut(&str, &mut ProgressTracker) -> bool,
    ) -> Result<ProgramOutput, Error> {
        self.command.stdout(Stdio::null());
        let child = self.command.spawn().map_err(Error::io(format!("run {}", self.name)))?;
        let mut running = Running(child);
        let watched = timeout_at(deadline, running.watched(self.name, tracker, on_line)).await;
        let (succeeded, err) = watched.map_err(|_| Error::TimedOut(self.name))??;
        Ok(ProgramOutput { name: self.name, succeeded, out: String::new(), err })
    }
}

/// A running program with pipes to its standard input and output. Dropping it kills the program.
pub(crate) struct Coprocess {
    pub input: ChildStdin,
    pub output: BufReader<ChildStdout>,
    running: Running,
}

impl Coprocess {
    /// Kills the program, and returns the end of its standard error.
    pub(crate) async fn errors(&mut self) -> String {
        drop(self.running.0.start_kill());
        tail(&String::from_utf8_lossy(&read_tail(self.running.0.stderr.take()).await.unwrap_or_default()))
    }
}

/// The result of a program that has exited.
pub(crate) struct ProgramOutput {
    name: &'static str,
    pub succeeded: bool,
    pub out: String,
    pub err: String,
}

impl ProgramOutput {
    /// Fails if the program failed.
    pub(crate) fn success(self) -> Result<(), Error> {
        if self.succeeded { Ok(()) } else { Err(self.into_error()) }
    }

    /// Adds the cause of a failure that the program itself could not know.
    pub(crate) fn with_cause(mut self, cause: Option<Error>) -> ProgramOutput {
        self.err.extend(cause.map(|cause| cause.to_string()));
        self
    }

    /// An error that quotes the end of the program's standard error.
    pub(crate) fn into_error(self) -> Error {
        Error::Program { program: self.name, words: tail(&self.err) }
    }
}

/// A running program. Dropping it kills its process group.
struct Running(Child);

impl Running {
    /// Returns success, standard output and standard error. The child is reaped last: until then its process
    /// ID, which is also the ID of its group, cannot be reused.
    async fn output(&mut self) -> io::Result<(bool, Vec<u8>, Vec<u8>)> {
        let stdout = self.0.stdout.take();
        let stderr = self.0.stderr.take();
        let (out, err) = tokio::try_join!(read_all(stdout), read_all(stderr))?;
        Ok((self.0.wait().await?.success(), out, err))
    }

    /// Streams standard output by line. Returns success and the end of standard error.
    async fn streamed(&mut self, on_line: impl FnMut(&str)) -> io::Result<(bool, String)> {
        let stdout = self.0.stdout.take();
        let stderr = self.0.stderr.take();
        let ((), output) = tokio::try_join!(lines(stdout, on_line), read_tail(stderr))?;
        Ok((self.0.wait().await?.success(), String::from_utf8_lossy(&output).into_owned()))
    }

    /// Streams standard error by line and checks for stalls. Returns success and the lines that are not
    /// progress reports.
    async fn watched(
        &mut self,
        name: &'static str,
        tracker: &mut ProgressTracker,
        mut on_line: impl FnMut(&str, &mut ProgressTracker) -> bool,
    ) -> Result<(bool, String), Error> {
        let failed = || Error::io(format!("wait for {name}"));
        let mut stderr = self.0.stderr.take();
        let mut line = Vec::new();
        let mut output = String::new();
        let mut chunk = [0; 4_096];
        while let Some(pipe) = &mut stderr {
            let read = tokio::select! {
                biased;
                read = pipe.read(&mut chunk) => Some(read.map_err(failed())?),
                () = sleep(POLL_INTERVAL) => None,
            };
            if read == Some(0) {
                stderr = None;
            }
            let end = stderr.is_none().then_some(&b'\n');
            for byte in chunk[..read.unwrap_or(0)].iter().chain(end) {
                if !matches!(byte, b'\r' | b'\n') {
                    line.push(*byte);
                    continue;
                }
                let text = String::from_utf8_lossy(&line);
                if !on_line(&text, tracker) && !text.is_empty() {
                    output.extend([&text, "\n"]);
                }
                line.clear();
            }
            // A debug option can make a program write a line for each block.
            if output.len() > 2 * STDERR_MAX {
                let start = (output.len() - STDERR_MAX..).find(|at| output.is_char_boundary(*at));
                output.drain(..start.unwrap_or_default());
            }
            if let Some(pid) = self.0.id() {
                tracker.observe(pid);
            }
            tracker.check()?;
        }
        Ok((self.0.wait().await.map_err(failed())?.success(), output))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A reaped child has no ID, and its group must not be signaled because the ID may have been reused.
        let group = self.0.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        if let Some(group) = group {
            // This fails only if the group no longer exists.
            kill_process_group(group, Signal::KILL).unwrap_or_default();
        }
    }
}

async fn read_all(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Passes each line of a pipe to the callback as it arrives.
async fn lines(pipe: Option<impl AsyncRead + Unpin>, mut on_line: impl FnMut(&str)) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    let mut line = Vec::new();
    let mut chunk = vec![0; LINE_MAX];
    loop {
        let read = pipe.read(&mut chunk).await?;
        for byte in &chunk[..read] {
            match byte {
                b'\n' => {
                    on_line(&String::from_utf8_lossy(&line));
                    line.clear();
                }
                byte if line.len() < LINE_MAX => line.push(*byte),
                _ => {}
            }
        }
        if read == 0 {
            if !line.is_empty() {
                on_line(&String::from_utf8_lossy(&line));
            }
            return Ok(());
        }
    }
}

/// Reads a pipe to its end, and returns the last [`STDERR_MAX`] bytes.
async fn read_tail(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut chunk = vec![0; STDERR_MAX];
    if let Some(mut pipe) = pipe {
        loop {
            let read = pipe.read(&mut chunk).await?;
            if read == 0 {
                break;
            }
            bytes.extend_from_slice(&chunk[..read]);
            bytes.drain(..bytes.len().saturating_sub(STDERR_MAX));
        }
    }
    Ok(bytes)
}

/// Makes the kernel kill the program when the spawning thread exits. Operations run on the agent's main
/// thread, so this covers every way in which the agent can exit. The program's own children survive, and are
/// killed before the next clone.
fn die_with_this_thread(command: &mut Command) {
    let parent = getpid();
    let arrange = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died before the death signal was set.
        if getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    };
    // SAFETY: between fork and exec, the closure only makes two system calls and does not allocate.
    unsafe { command.pre_exec(arrange) };
}

/// The lines of `text`, except PostgreSQL's reports of absent optional includes, which would displace the cause of an error.
pub(crate) fn relevant_lines(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.contains("skipping missing configuration file")).collect()
}

fn tail(text: &str) -> String {
    let text = relevant_lines(text.trim()).join("\n");
    let skip = text.chars().count().saturating_sub(ERROR_CHARS_MAX);
    text.chars().skip(skip).collect::<String>().replace('\n', "; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    /// A shell that runs `script`, and the file (`$1`) to which the script writes a process ID.
    fn shell(test: &str, script: &str) -> (Program, PathBuf) {
        let file = std::env::temp_dir().join(format!("primacy-tools-{}-{test}", std::process::id()));
        let settings = Settings { bin_dir: "/bin".into(), ..Settings::default() };
        (settings.program("sh").arg("-c").arg(script).arg("sh").arg(&file), file)
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(30)
    }

    /// Waits for the process ID in the file.
    async fn pid_in(file: &Path) -> String {
        loop {
            match fs::read_to_string(file) {
                Ok(text) if text.ends_with('\n') => return text.trim().to_owned(),
                Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    }

    /// Whether the process exits within 30 seconds. A zombie counts as exited.
    async fn exits(pid: &str) -> bool {
        let deadline = soon();
        while Instant::now() < deadline {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            if stat.is_empty() || stat.contains(") Z ") {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        false
    }

    #[tokio::test(flavor = "current_thread")]
    async fn cancelling_kills_the_process_group() {
        let (program, file) = shell("group", "sleep 600 & echo $! > $1; wait");
        tokio::select! {
            biased;
            ended = program.run(soon()) => panic!("{ended:?}"),
            _ = pid_in(&file) => {}
        }
        let pid = pid_in(&file).await;
        fs::remove_file(&file).unwrap();
        assert!(exits(&pid).await, "process {pid} is still running");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_program_ends_with_the_thread_that_started_it() {
        let (program, file) = shell("death", "echo $$ > $1; exec sleep 600");
        let watched = file.clone();
        let agent = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let mut running = Box::pin(program.run(soon()));
                tokio::select! {
                    biased;
                    ended = &mut running => panic!("{ended:?}"),
                    _ = pid_in(&watched) => {}
                }
                // Leak the future, so that only the death signal can end the program.
                std::mem::forget(running);
            });
        });
        agent.join().unwrap();
        let pid = pid_in(&file).await;
        fs::remove_file(&file).unwrap();
        assert!(exits(&pid).await, "process {pid} is still running");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn failure_reports_standard_error() {
        let (program, _) = shell("fails", "echo out; echo why >&2; exit 3");
        assert_eq!(program.run(soon()).await.unwrap_err().to_string(), "sh failed: why");
        let (program, _) = shell("fine", "echo out");
        assert_eq!(program.run(soon()).await.unwrap(), "out\n");
    }

    /// The peak resident memory of this process, in bytes.
    fn peak_memory() -> u64 {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    }

    #[tokio::test(flavor = "current_thread")]
    async fn streamed_output_need_not_fit_into_memory() {
        let script = "yes 0123456789 | head -n 30000000; echo first >&2; yes | head -c 1000000 >&2; \
                      head -c 1000000 /dev/zero | tr '\\0' x; echo; printf last; echo why >&2; exit 1";
        let (program, _) = shell("much", script);
        let before = peak_memory();
        let mut lines = 0;
        let mut longest = 0;
        let mut last = String::new();
        let ended = program.stream_lines(Instant::now() + Duration::from_secs(600), |line| {
            lines += 1;
            longest = longest.max(line.len());
            last = line.to_owned();
        });
        let ended = ended.await.unwrap();
        assert_eq!((lines, longest, last.as_str()), (30_000_002, LINE_MAX, "last"));
        assert!(peak_memory() - before < 100 << 20, "{} bytes of 330 MB are kept", peak_memory() - before);
        assert!(!ended.succeeded && ended.err.len() <= STDERR_MAX && !ended.err.contains("first"));
        assert!(ended.into_error().to_string().ends_with("why"));
    }
}
