//! Measures when the machine itself stalls, so that such a pause is not attributed to the cluster.
//!
//! The probe does what a commit does, on the lab's file system and without any of the lab's processes: it
//! overwrites a page and waits for the disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::history::{Shared, WRITE_INTERVAL};
use crate::system::time::Timestamp;

/// A round of the probe that takes longer than this many seconds is a stall.
const STALL_SECONDS: f64 = 0.1;

pub(super) fn run(file: File, shared: Arc<Shared>) {
    let mut from = Timestamp::now();
    while !shared.stopped() && file.write_all_at(&[0; 8192], 0).and_then(|()| file.sync_data()).is_ok() {
        std::thread::sleep(WRITE_INTERVAL);
        let to = Timestamp::now();
        if to.since(from) > STALL_SECONDS {
            shared.history.lock().expect("the history lock").stalls.push(from..to);
        }
        from = to;
    }
}
