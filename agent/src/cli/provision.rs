//! The parts that `init`, `join`, `setup-proxy` and `token` share: starting the service, and the output.

use super::failure::Failure;
use super::terminal::prompt;
use primacy_features::credentials::pki::Token;
use primacy_features::setup::protocol::Ports;
use primacy_features::setup::{HugePages, Installed, service};
use primacy_member::settings::{Address, DEFAULT_PATH, Endpoint, parse_duration};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Readable text
    Pretty,
    /// JSON
    Json,
}

/// The arguments that apply after the files have been written.
#[derive(Debug, clap::Args)]
pub(super) struct StartArgs {
    /// Only write the files; do not enable or start the systemd service
    #[arg(long)]
    no_start: bool,
    /// Do not reserve huge pages for PostgreSQL
    #[arg(long)]
    no_huge_pages: bool,
    /// How long to wait for the member to become ready, not counting the copy of the database
    #[arg(long, default_value = "120s", value_name = "DURATION", value_parser = duration)]
    timeout: Duration,
    /// Output format
    #[arg(short = 'o', long = "format", default_value = "pretty")]
    pub output: Format,
}

/// Parses the name of a site.
pub(super) fn site(text: &str) -> Result<String, String> {
    primacy_config::sites::check_name(text).map(|()| text.to_owned())
}

/// Parses a member's REST address. The port is optional.
pub(super) fn endpoint(text: &str) -> Result<Endpoint, &'static str> {
    let host = text.trim().trim_start_matches("https://").trim_end_matches('/');
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let url = if has_port {
        format!("https://{host}")
    } else {
        format!("https://{host}:{}", Ports::default().rest)
    };
    url.parse().map_err(|_| "expected HOST or HOST:PORT, with brackets around an IPv6 address")
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text).filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| "expected a duration such as 90s, 30min, 24h or 7d".to_owned())
}

/// A member whose files exist, and whose service has been started if that was possible and wanted.
pub(super) struct Provisioned<'a> {
    installed: &'a Installed,
    unit: Option<String>,
    /// What the member is, if it has been started.
    role: Option<String>,
}

impl Provisioned<'_> {
    pub(super) async fn start<'a>(
        installed: &'a Installed,
        args: &StartArgs,
    ) -> Result<Provisioned<'a>, Failure> {
        let unit = service::unit(installed);
        let mut role = None;
        if let Some(unit) = unit.as_ref().filter(|_| !args.no_start) {
            let huge_pages = if args.no_huge_pages { None } else { HugePages::allow(installed) };
            role = Some(service::start(unit, &installed.settings, args.timeout).await?);
            if let Some(huge_pages) = huge_pages {
                huge_pages.reserve(installed);
            }
        }
        Ok(Provisioned { installed, unit, role })
    }

    pub(super) fn is_started(&self) -> bool {
        self.role.is_some()
    }

    pub(super) fn json(&self) -> Value {
        let Installed { settings, config, is_new, .. } = self.installed;
        json!({
            "changed": is_new,
            "scope": settings.scope,
            "name": settings.name.as_str(),
            "address": settings.rest.connect.host,
            "config": config,
            "unit": self.unit,
            "started": self.is_started(),
        })
    }

    /// The member's state, or how to start it.
    pub(super) fn summary(&self) -> String {
        let Installed { settings, config, account, is_new } = self.installed;
        let name = &settings.name;
        let scope = &settings.scope;
        let command = match (&self.role, &self.unit) {
            (Some(role), _) if role == service::BLOCKED_PRIMARY => {
                return format!(
                    "{name} is the primary of cluster {scope}. Because synchronous_mode_strict is on, clients and backups wait until \
                     another host has joined."
                );
            }
            (Some(role), _) => return format!("{name} is {role} of cluster {scope}."),
            (None, Some(unit)) => format!("sudo systemctl enable --now {unit}"),
            (None, None) => {
                let sudo = if account.is_other() { "sudo -Hu postgres " } else { "" };
                format!("{sudo}primacy agent {}", quoted(&config.to_string_lossy()))
            }
        };
        let start = if *is_new { "Start its agent" } else { "If its agent is not running, start it" };
        format!("{name} is configured as a member of cluster {scope}. {start}:\n\n  {command}")
    }

    /// The command line that runs `primacy WORDS` for this member.
    pub(super) fn command(&self, words: &str) -> String {
        let Installed { config, account, .. } = self.installed;
        let path = quoted(&config.to_string_lossy());
        let option = if config == Path::new(DEFAULT_PATH) { String::new() } else { format!(" -c {path}") };
        format!("{}primacy {words}{option}", if account.is_other() { "sudo " } else { "" })
    }

    /// How the operator connects to the first member.
    pub(super) fn connection_help(&self) -> String {
        let psql = match (self.installed.account.is_other(), self.installed.settings.postgres.connect.port) {
            (true, 5432) => "sudo -u postgres psql".to_owned(),
            (true, port) => format!("sudo -u postgres psql -p {port}"),
            (false, _) => self.command("query"),
        };
        format!(
            "To see the members, and to connect as the superuser:\n\n  {}\n  {psql}",
            self.command("list")
        )
    }
}

/// A token with the members that accept it.
pub(super) struct Invitation {
    /// The cluster has sites.
    pub needs_site: bool,
    pub token: Token,
    pub members: Vec<Address>,
}

impl Invitation {
    fn command(&self) -> String {
        let members: Vec<String> = self.members.iter().map(ToString::to_string).collect();
        format!("sudo primacy join {}", quoted(&members.join(",")))
    }

    pub(super) fn json(&self) -> Value {
        let members: Vec<String> = self.members.iter().map(ToString::to_string).collect();
        // Scripts run this command without any input.
        let command = format!("{} --token {}", self.command(), self.token.encode());
        json!({"token": self.token.encode(), "members": members, "expires": self.token.expires(), "command": command})
    }

    pub(super) fn text(&self) -> String {
        format!(
            "To add a host, run this command on it{}:\n\n  {}{}\n\nIt asks for this token. Keep it secret; it expires at {}.\n\n  {}",
            if self.needs_site { ", with the name of its site" } else { "" },
            self.command(),
            if self.needs_site { " --site SITE" } else { "" },
            self.token.expires(),
            self.token.encode()
        )
    }
}

/// Quotes a word for the shell, if it needs that.
pub(super) fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "/_.,:-".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Reads the join token from the terminal, or else from stdin.
pub(super) fn ask_token() -> Result<String, Failure> {
    prompt("Join token:").map_or_else(|| read_secret(Path::new("-")), Ok)
}

/// Reads a secret from a file, or from stdin if the path is `-`. A byte order mark and the final line break are dropped.
pub(super) fn read_secret(path: &Path) -> Result<String, Failure> {
    let text = super::terminal::read_input(path)?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}
