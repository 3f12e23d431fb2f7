//! The processes of such a cluster, whoever manages it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use super::sample::{ETCD, MEMBERS, PASSWORD, Sample, port, rest_port};
use crate::client::http::{Answer, parse};
use crate::lab::Lab;
use crate::network::{CLIENT, enter};
use crate::place;
use crate::tools::{Member, Running, said};

/// Patroni lets a cluster begin at its own pace.
const PATIENCE: Duration = Duration::from_secs(120);

/// See the [module](self).
pub struct Cluster {
    /// Where its programs are started, and keep all they have.
    pub folder: PathBuf,
    agent: PathBuf,
    user: (u32, u32),
}

/// Has `work` done on the host of the lab's clients, where etcd runs and the members' files lie ready, in a folder of this name.
pub fn with(
    lab: &Lab,
    name: &str,
    sample: Sample,
    work: impl FnOnce(&Cluster) -> Result<String> + Send,
) -> Result<String> {
    let (root, network) = (place::of_lab(&lab.name), lab.namespace(CLIENT)?);
    let user = place::user("postgres").context("there is no user postgres")?;
    let cluster = Cluster { folder: root.join(name), agent: root.join("bin/primacy"), user };
    let there = || {
        enter(&network)?;
        let _etcd = cluster.prepare(sample)?;
        let done = work(&cluster);
        for member in MEMBERS {
            // Whatever went wrong, nothing of it goes on.
            let _ = cluster.stop_postgres(member, "immediate");
        }
        done.map_err(|error| anyhow!("{error:#}{}", cluster.last_words()))
    };
    std::thread::scope(|threads| threads.spawn(there).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Tries something until it succeeds, or that takes too long.
pub fn soon<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(100)),
            done => return done,
        }
    }
}

/// Asks a member, with the password: `METHOD PATH`, and a body after it if there is one.
pub fn ask(member: &str, request: &str) -> Result<Answer> {
    let words: Vec<&str> = request.splitn(3, ' ').collect();
    let body = words
        .get(2)
        .map_or("\r\n".to_owned(), |body| format!("Content-Length: {}\r\n\r\n{body}", body.len()));
    let mut stream = TcpStream::connect(format!("127.0.0.1:{}", rest_port(member)))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(
        format!("{} HTTP/1.0\r\nAuthorization: Basic dTpw\r\n{body}", words[..2].join(" ")).as_bytes(),
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    parse(&answer)
}

/// The members, this one first.
pub fn beginning_with(leader: &str) -> [&'static str; 3] {
    let mut members = MEMBERS;
    members.sort_by_key(|member| *member != leader);
    members
}

impl Cluster {
    /// Writes the files, and starts etcd.
    fn prepare(&self, sample: Sample) -> Result<Running> {
        if self.folder.exists() {
            fs::remove_dir_all(&self.folder)?;
        }
        fs::create_dir_all(&self.folder)?;
        chown(&self.folder, Some(self.user.0), Some(self.user.1))?;
        for member in MEMBERS {
            fs::write(self.file(member), sample.file(member, &self.folder)?.to_string())?;
        }
        let url = format!("{}://{ETCD}", if sample == Sample::Tls { "https" } else { "http" });
        let mut etcd = self.program("etcd", "--data-dir etcd --listen-peer-urls http://127.0.0.1:23800");
        etcd.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        if sample == Sample::Tls {
            let words = "req -x509 -newkey rsa:2048 -nodes -subj /O=one -addext subjectAltName=IP:127.0.0.1 \
                         -keyout one.key -out one.crt";
            said(self.program("openssl", words))?;
            etcd.args(
                "--client-cert-auth --trusted-ca-file one.crt --cert-file one.crt --key-file one.key"
                    .split(' '),
            );
        }
        self.start(etcd, "etcd")
    }

    /// The end of each member's log, which goes with the lab.
    fn last_words(&self) -> String {
        let end = |member| {
            let log = fs::read_to_string(self.folder.join(format!("{member}.log"))).unwrap_or_default();
            let lines = log.lines().skip(log.lines().count().saturating_sub(8));
            lines.map(|line| format!("\n  {member}: {line}")).collect::<String>()
        };
        MEMBERS.map(end).concat()
    }

    fn file(&self, member: &str) -> PathBuf {
        self.folder.join(format!("{member}.yml"))
    }

    /// Changes the files of all members.
    pub fn edit(&self, change: impl Fn(&mut Value)) -> Result<()> {
        for path in MEMBERS.map(|member| self.file(member)) {
            let mut file = serde_json::from_slice(&fs::read(&path)?)?;
            change(&mut file);
            fs::write(path, file.to_string())?;
        }
        Ok(())
    }

    /// As the user that owns the data.
    pub fn program(&self, name: impl AsRef<Path>, words: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={}", self.user.0), format!("--regid={}", self.user.1)]);
        command.args(["--clear-groups", "--"]).arg(name.as_ref()).args(words.split_whitespace());
        command.current_dir(&self.folder).env("LC_ALL", "C.UTF-8").env("HOME", &self.folder);
        command
    }

    /// What it says goes to `NAME.log`.
    pub fn start(&self, mut command: Command, name: &str) -> Result<Running> {
        let log =
            fs::File::options().create(true).append(true).open(self.folder.join(format!("{name}.log")))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(Running(command.spawn().with_context(|| format!("start {name}"))?))
    }

    /// With the words that Patroni is started with.
    pub fn start_agent(&self, member: &str) -> Result<Running> {
        self.start(self.program(&self.agent, &format!("{member}.yml")), member)
    }

    /// Those of all members.
    pub fn start_agents(&self) -> Result<Vec<Running>> {
        MEMBERS.iter().map(|member| self.start_agent(member)).collect()
    }

    /// What `primacy` says to these words, with the file of this member.
    pub fn primacy(&self, member: &str, words: &str) -> Result<String> {
        said(self.program(&self.agent, &format!("-c {member}.yml {words}"))).with_context(|| words.to_owned())
    }

    /// Waits until one leads and the others stream from it. Returns who leads.
    pub fn wait_for_all(&self) -> Result<String> {
        soon(|| {
            let members: Vec<Member> =
                serde_json::from_str(&self.primacy(MEMBERS[0], "list batman -f json")?)?;
            let leader = members.iter().find(|one| one.role == "Leader" && one.state == "running");
            let leader = leader.with_context(|| format!("nobody leads: {members:?}"))?.member.clone();
            let followers =
                self.sql(&leader, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")?;
            let listed = members.iter().filter(|one| one.state == "streaming").count();
            ensure!(
                listed == MEMBERS.len() - 1 && followers == listed.to_string(),
                "not all stream: {members:?}"
            );
            Ok(leader)
        })
    }

    /// What a member's PostgreSQL answers, over TCP.
    pub fn sql(&self, member: &str, text: &str) -> Result<String> {
        let mut psql = self.program("psql", &format!("-XAt -h 127.0.0.1 -p {} -U postgres -c", port(member)));
        psql.arg(text).env("PGPASSWORD", PASSWORD).env("PGCONNECT_TIMEOUT", "2");
        Ok(said(psql)?.trim().to_owned())
    }

    /// Waits until all members give this answer.
    pub fn all_say(&self, question: &str, expected: &str) -> Result<()> {
        MEMBERS.into_iter().try_for_each(|member| {
            soon(|| {
                let found = self.sql(member, question)?;
                ensure!(found == expected, "{question}: {member} says {found}, not {expected}");
                Ok(())
            })
        })
    }

    /// By `pg_ctl`, in this mode.
    pub fn stop_postgres(&self, member: &str, how: &str) -> Result<()> {
        let pg_ctl = place::postgres_programs()?.join("pg_ctl");
        said(self.program(pg_ctl, &format!("stop -m {how} -D data/{member}"))).map(drop)
    }
}
