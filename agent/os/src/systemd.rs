//! Readiness notifications for a systemd service with `Type=notify`.

use sd_notify::NotifyState;

/// Reports that the REST API is up and the agent manages PostgreSQL. PostgreSQL may not accept connections
/// yet.
pub fn notify_ready() {
    send(NotifyState::Ready);
}

/// Reports that the agent has begun to shut down.
pub fn notify_stopping() {
    send(NotifyState::Stopping);
}

fn send(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "could not notify systemd of the service's state");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::process::Command;
    use std::time::Duration;

    const AS_SERVICE: &str = "PRIMACY_TEST_SERVICE";

    /// The socket is named in an environment variable, so the test runs itself again as the service.
    #[test]
    fn notifies_systemd_of_readiness_and_shutdown() {
        if std::env::var_os(AS_SERVICE).is_some() {
            super::notify_ready();
            return super::notify_stopping();
        }
        let path = std::env::temp_dir().join(format!("primacy-notify-{}", std::process::id()));
        let systemd = UnixDatagram::bind(&path).unwrap();
        systemd.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut service = Command::new(std::env::current_exe().unwrap());
        service.arg("notifies_systemd_of_readiness_and_shutdown");
        let ended = service.env(AS_SERVICE, "1").env("NOTIFY_SOCKET", &path).output().unwrap();
        assert!(ended.status.success());
        for expected in ["READY=1\n", "STOPPING=1\n"] {
            let mut message = [0; 100];
            let length = systemd.recv(&mut message).unwrap();
            assert_eq!(std::str::from_utf8(&message[..length]).unwrap(), expected);
        }
        std::fs::remove_file(path).unwrap();
    }
}
