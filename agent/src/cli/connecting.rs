//! Tells the operator how applications reach the cluster.

use super::failure::Failure;
use super::provision::quoted;
use primacy_features::credentials::pki::{Authority, CA_CERTIFICATE};
use primacy_features::setup::connection_string::Target;
use primacy_member::settings::{Address, Endpoint, Settings};
use primacy_member::status::routing::MemberUrls;
use primacy_store::StoreClient;
use primacy_store::records::addresses;
use primacy_store::records::snapshot::Snapshot;

/// The addresses of all known database members, including those that are down.
pub(super) struct Routes<'a> {
    settings: &'a Settings,
    members: Vec<MemberUrls>,
}

impl<'a> Routes<'a> {
    pub(super) fn new(settings: &'a Settings, snapshot: &Snapshot) -> Routes<'a> {
        let mut known = addresses::known(settings, &snapshot.contents, &snapshot.view);
        known.extend(snapshot.contents.members.iter().map(|(name, it)| (name.clone(), Some(it.urls()))));
        Routes { settings, members: known.into_values().flatten().collect() }
    }

    /// Reads the members from the store, or else from this host's files.
    pub(super) async fn read(settings: &'a Settings) -> Routes<'a> {
        let snapshot = async { Snapshot::read(&StoreClient::for_command(settings).ok()?).await.ok() };
        Routes::new(settings, &snapshot.await.unwrap_or_default())
    }

    fn addresses(&self, url: fn(&MemberUrls) -> &str) -> Result<Vec<Address>, Failure> {
        let all: Vec<_> =
            self.members.iter().filter_map(|it| Some(Endpoint::from_url(url(it))?.address)).collect();
        if all.is_empty() {
            return Err(Failure::not_done(format!(
                "cluster {} has no member; start an agent first",
                self.settings.scope
            )));
        }
        Ok(all)
    }

    /// The target of a connection without the proxy.
    pub(super) fn direct(&self) -> Result<Target, Failure> {
        Ok(Target::members(
            self.addresses(|it| &it.conn_url)?,
            self.settings.pki.as_ref().map(|_| CA_CERTIFICATE),
        ))
    }

    /// The command that sets up the proxy on an application's host.
    pub(super) fn proxy_command(&self) -> Result<String, Failure> {
        let pki = self.settings.pki.as_ref().ok_or_else(|| {
            Failure::not_done(
                "this configuration has no cluster CA (primacy.tls). Run the command on a member of a cluster that `primacy init` \
                 has created, or write the proxy's file as in /usr/share/primacy/docs/operations/proxy.md",
            )
        })?;
        let agents: Vec<_> = self.addresses(|it| &it.api_url)?.iter().map(ToString::to_string).collect();
        let pin = Authority::load(&pki.dir)?.pin();
        Ok(format!("sudo primacy setup-proxy {} --fingerprint {pin}", quoted(&agents.join(","))))
    }

    /// Both routes, for the output of `init` and `join`. `dsn` is the command that prints the direct string.
    pub(super) fn help(&self, dsn: &str) -> Option<String> {
        Some(format!(
            "Applications need a role with a password. To connect through the proxy, run this on each of their hosts:\n\n  {}\n\n\
             For a proxy with a pooler, which hides planned changes from them, `primacy token --pooler` prints the command.\n\
             Without the proxy, they need a copy of {}, and all members in `host`;\n\
             `{dsn}` prints the current string:\n\n  {}",
            self.proxy_command().ok()?,
            self.settings.pki.as_ref()?.dir.join(CA_CERTIFICATE).display(),
            self.direct().ok()?.libpq()
        ))
    }
}
