//! Contents of the database travel over the REST API only if that protects them as well as replication does.

use crate::settings::{Endpoint, Settings};
use primacy_tls::ServerVerification;

/// How the REST API protects data less than replication.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exposure {
    /// The data would not be encrypted.
    #[error(
        "replication uses TLS, but the REST API does not; set restapi.certfile and restapi.keyfile on all members"
    )]
    ClearText,
    /// Another host could pose as the member.
    #[error("replication verifies certificates, but ctl.insecure is set; remove it, and set ctl.cacert")]
    Unverified,
}

/// Checks that this member may exchange data with the member at `endpoint`.
///
/// # Errors
/// If the connection would be weaker than that of replication.
pub fn check_client(settings: &Settings, endpoint: &Endpoint) -> Result<(), Exposure> {
    if replication_is_encrypted(settings) && !endpoint.tls {
        return Err(Exposure::ClearText);
    }
    if replication_sslmode(settings).starts_with("verify")
        && settings.rest.check == ServerVerification::Nothing
    {
        return Err(Exposure::Unverified);
    }
    Ok(())
}

/// Checks that this member may exchange data with its clients.
///
/// # Errors
/// If its replication uses TLS, and its REST API does not.
pub fn check_server(settings: &Settings) -> Result<(), Exposure> {
    if replication_is_encrypted(settings) && settings.rest.tls.is_none() {
        return Err(Exposure::ClearText);
    }
    Ok(())
}

fn replication_sslmode(settings: &Settings) -> &str {
    let sslmode = settings.postgres.replication.connection.iter().find(|(name, _)| *name == "sslmode");
    sslmode.map_or("prefer", |(_, value)| value)
}

fn replication_is_encrypted(settings: &Settings) -> bool {
    let is_on = |value: &String| !["off", "false", "no", "0"].contains(&value.to_lowercase().as_str());
    match replication_sslmode(settings) {
        "disable" => false,
        "allow" | "prefer" => settings.postgres.parameters.get("ssl").is_some_and(is_on),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ssl: &str, sslmode: &str, url: &str, is_insecure: bool) -> Result<(), Exposure> {
        let file = format!(
            "{{scope: x, name: a, restapi: {{listen: '127.0.0.1:8008'}}, ctl: {{insecure: {is_insecure}}}, \
             etcd3: {{host: '127.0.0.1'}}, postgresql: {{listen: '127.0.0.1:5432', data_dir: /data, parameters: {{ssl: {ssl}}}, \
             authentication: {{replication: {{username: r, sslmode: {sslmode}}}}}}}}}"
        );
        check_client(&Settings::parse(&file).expect("a valid file"), &url.parse().expect("an endpoint"))
    }

    #[test]
    fn the_connection_must_be_as_strong_as_that_of_replication() {
        assert_eq!(check("off", "prefer", "http://b:8008", false), Ok(()));
        assert_eq!(check("on", "disable", "http://b:8008", false), Ok(()));
        assert_eq!(check("on", "prefer", "http://b:8008", false), Err(Exposure::ClearText));
        assert_eq!(check("off", "require", "http://b:8008", false), Err(Exposure::ClearText));
        assert_eq!(check("on", "require", "https://b:8008", true), Ok(()));
        assert_eq!(check("on", "verify-ca", "https://b:8008", true), Err(Exposure::Unverified));
        assert_eq!(check("on", "verify-full", "https://b:8008", false), Ok(()));
    }
}
