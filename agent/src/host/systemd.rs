//! What systemd is told, where it asks for that (`Type=notify`).

use sd_notify::NotifyState;

/// REST answers, and what PostgreSQL is to do is decided from here on. It may take a while until it takes connections.
pub fn is_ready() {
    tell(NotifyState::Ready);
}

/// The agent has begun to stop in order.
pub fn stops() {
    tell(NotifyState::Stopping);
}

fn tell(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "could not tell systemd how this service stands");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::process::Command;
    use std::time::Duration;

    const AS_SERVICE: &str = "PRIMACY_TEST_SERVICE";

    /// Who asks is named in the environment, so this file is started again as the service.
    #[test]
    fn systemd_is_told_when_the_agent_is_ready_and_when_it_stops() {
        if std::env::var_os(AS_SERVICE).is_some() {
            super::is_ready();
            return super::stops();
        }
        let path = std::env::temp_dir().join(format!("primacy-notify-{}", std::process::id()));
        let systemd = UnixDatagram::bind(&path).unwrap();
        systemd.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut service = Command::new(std::env::current_exe().unwrap());
        service.arg("systemd_is_told_when_the_agent_is_ready_and_when_it_stops");
        let ended = service.env(AS_SERVICE, "1").env("NOTIFY_SOCKET", &path).output().unwrap();
        assert!(ended.status.success());
        for expected in ["READY=1\n", "STOPPING=1\n"] {
            let mut said = [0; 100];
            let length = systemd.recv(&mut said).unwrap();
            assert_eq!(std::str::from_utf8(&said[..length]).unwrap(), expected);
        }
        std::fs::remove_file(path).unwrap();
    }
}
