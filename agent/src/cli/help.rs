//! The layout of `primacy --help`, and the examples in the help of single commands.

use clap::Command;

/// The commands for one task.
struct Group {
    heading: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: &[Group] = &[
    Group {
        heading: "Set up a cluster",
        commands: &["playground", "init", "join", "token", "adopt", "generate-config", "validate", "agent"],
    },
    Group {
        heading: "Connect applications",
        commands: &["dsn", "setup-proxy", "proxy", "reconnect-poolers", "query"],
    },
    Group {
        heading: "Inspect the cluster",
        commands: &["list", "topology", "doctor", "history", "events", "explain", "procedure"],
    },
    Group {
        heading: "Move the primary",
        commands: &["switchover", "flush", "failover", "promote-cluster", "demote-cluster"],
    },
    Group { heading: "Change the configuration", commands: &["show-config", "edit-config", "reload"] },
    Group { heading: "Back up and restore", commands: &["backup", "restore"] },
    Group {
        heading: "Maintain and upgrade",
        commands: &["pause", "resume", "restart", "rotate", "upgrade", "upgrade-postgres", "replace-pods"],
    },
    Group {
        heading: "Repair and remove",
        commands: &["reinit", "etcd", "rebuild-store", "forget", "remove"],
    },
    Group { heading: "Other commands", commands: &["version", "completions", "man"] },
];

pub(crate) const BACKUP_EXAMPLES: &str = "\
Examples:
  # Set up backups in a directory that all members share
  primacy backup setup --repository /mnt/backups
  # Take a full backup now
  primacy backup run --full
  # Show the period that can be restored
  primacy backup list
  # Test a restore of the newest backup
  primacy backup verify";

pub(crate) const BACKUP_SETUP_EXAMPLES: &str = "\
Examples:
  # Use a directory that all members share
  primacy backup setup --repository /mnt/backups
  # Use S3, with encryption
  primacy backup setup --repository s3://BUCKET/PATH \\
    --s3-endpoint s3.eu-central-1.amazonaws.com \\
    --s3-region eu-central-1 --s3-credentials-file credentials \\
    --encryption-key-file backup.key
  # Keep 30 days, and test a restore every week
  primacy backup setup --retention 30d --verify-every 7d";

pub(crate) const RESTORE_EXAMPLES: &str = "\
Examples:
  # Restore a copy from before a mistake, and print its name
  primacy restore --to '2026-12-24 02:59+01'
  # Delete the copy
  primacy restore --discard COPY
  # Or make it the cluster's data, and discard all later commits
  primacy restore --accept COPY";

pub(crate) const UPGRADE_EXAMPLES: &str = "\
Examples:
  # After installing a new tarball; packages run this themselves
  primacy upgrade
  # After installing a minor release of PostgreSQL on all members
  primacy restart --rolling";

pub(crate) const UPGRADE_POSTGRES_EXAMPLES: &str = "\
Examples:
  # Check and rehearse the upgrade while the cluster serves
  primacy upgrade-postgres --to 18 --check
  # Upgrade
  primacy upgrade-postgres --to 18
  # Afterwards, delete the directories of the old version
  primacy upgrade-postgres --delete-old";

pub(crate) const EDIT_CONFIG_EXAMPLES: &str = "\
Examples:
  # Set a PostgreSQL parameter on all members
  primacy edit-config --pg work_mem=8MB
  # Set a key of the cluster, and remove a parameter
  primacy edit-config --set ttl=10 --pg work_mem=
  # Edit the whole configuration in $EDITOR
  primacy edit-config
  # Afterwards, restart the members that need it
  primacy restart --rolling --pending";

/// Groups the commands by task in the help of `root`. clap has only one heading for them.
pub(crate) fn with_groups(root: Command) -> Command {
    let groups: String = GROUPS.iter().map(|group| render(&root, group)).collect();
    root.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}{{after-help}}"
    ))
}

fn render(root: &Command, group: &Group) -> String {
    let mut list = Command::new("primacy").help_template("{subcommands}").disable_help_subcommand(true);
    for (order, name) in group.commands.iter().enumerate() {
        let about = root.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
        list = list.subcommand(Command::new(name).about(about).display_order(order));
    }
    format!("{}:\n{}\n", group.heading, list.render_help())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|group| group.commands).copied().collect();
        let root = Cli::command();
        let mut defined: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        grouped.sort_unstable();
        defined.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn each_example_is_a_valid_command_line_that_fits_a_man_page() {
        let mut commands = vec![Cli::command()];
        let mut count = 0;
        while let Some(current) = commands.pop() {
            commands.extend(current.get_subcommands().cloned());
            let text = current.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(text.lines().all(|line| line.len() <= 70), "{text}");
            for line in text.replace("\\\n", "").lines().filter(|line| line.starts_with("  primacy ")) {
                let words = shlex::split(line).expect(line);
                Cli::command().try_get_matches_from(words).expect(line);
                count += 1;
            }
        }
        assert!(count >= 15, "{count}");
    }
}
