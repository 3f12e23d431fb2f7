//! The user's additional options for `pg_rewind`.

use crate::error::Error;
use crate::handle::Postgres;
use tokio::time::Instant;

impl Postgres {
    /// Sets additional options for later rewinds, each `--name` or `--name=value`.
    pub fn set_rewind_options(&self, options: Vec<String>) {
        *self.rewind_options.lock() = options;
    }

    /// The options that this version of `pg_rewind` has. Any other would make it fail, which would cost a re-clone.
    pub(super) async fn usable_rewind_options(&self, deadline: Instant) -> Result<Vec<String>, Error> {
        let mut options = self.rewind_options.lock().clone();
        if options.is_empty() {
            return Ok(options);
        }
        let help = self.setup().program("pg_rewind").arg("--help").run(deadline).await?;
        options.retain(|option| {
            let is_usable = is_listed(&help, option);
            if !is_usable {
                // The value may be a secret.
                let option = option.split('=').next();
                tracing::warn!(option, "skipping an option that pg_rewind --help does not list in this form");
            }
            is_usable
        });
        Ok(options)
    }
}

/// Whether the help text has the option, with a value exactly if the option has one.
fn is_listed(help: &str, option: &str) -> bool {
    let name = |word: &str| word.split_inclusive('=').next().map(str::to_owned);
    help.split_whitespace().any(|word| name(word) == name(option))
}

#[cfg(test)]
mod tests {
    use super::is_listed;

    #[test]
    fn options_are_looked_up_with_their_form() {
        let help = "      --debug   write a lot\n      --sync-method=METHOD   set the method\n";
        assert!(is_listed(help, "--debug") && is_listed(help, "--sync-method=syncfs"));
        for option in ["--deb", "--debug=1", "--sync-method", "--other"] {
            assert!(!is_listed(help, option), "{option}");
        }
    }
}
