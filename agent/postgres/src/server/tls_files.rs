//! The files of the server's TLS configuration.

use crate::error::Error;
use crate::handle::Postgres;
use std::path::PathBuf;
use tokio::time::Instant;

const QUERY: &str = "\
SELECT json_build_array(coalesce(json_agg(current_setting(name)), '[]'), floor(extract(epoch FROM pg_conf_load_time()))::bigint)
  FROM unnest(ARRAY['ssl_cert_file', 'ssl_key_file', 'ssl_ca_file', 'ssl_crl_file']) AS name
 WHERE current_setting('ssl')::bool AND current_setting(name) <> ''";

impl Postgres {
    /// The certificates, key and revocation list that the server reads at a reload, and the time of the last one in seconds since 1970.
    ///
    /// # Errors
    /// If the server does not answer by the deadline.
    pub async fn tls_files(&self, deadline: Instant) -> Result<(Vec<PathBuf>, i64), Error> {
        let what = "list the TLS files";
        let answer = self.sql.value(what, QUERY, deadline).await?;
        let (paths, loaded): (Vec<PathBuf>, _) =
            serde_json::from_str(&answer).map_err(|why| Error::io(what)(why.into()))?;
        Ok((paths.iter().map(|path| self.setup().data_dir.join(path)).collect(), loaded))
    }
}
