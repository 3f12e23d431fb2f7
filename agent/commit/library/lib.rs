//! The commit library: keeps a commit waiting for its synchronous standbys when it is cancelled or terminated.
//!
//! PostgreSQL ends that wait at `SIGINT` or `SIGTERM`. The commit then becomes visible, and after `SIGINT` it is also
//! acknowledged, although a failover would lose it. This library defers both signals from the start of a commit to its end.
//!
//! A second after the first signal, it disconnects the client, for which the outcome is then unknown. The backend keeps
//! waiting. Only a shutdown ends the wait, after another second in which the sessions that could see the commit end.
//!
//! It also delays a subscription's reports to its publisher until the standbys have the changes that they confirm.
//!
//! This file has the rules, and `sys` has all unsafe code. An error in PostgreSQL jumps across these functions, so no value in
//! them may have a destructor.
#![no_std]
#![deny(unsafe_code)]

#[path = "../src/names.rs"]
#[allow(unreachable_pub, reason = "the crate that embeds this library exports the same file")]
mod names;
#[allow(unsafe_code, reason = "the interface to PostgreSQL and the C library")]
mod sys;

use core::ffi::{CStr, c_int};
use core::ops::RangeInclusive;
use core::sync::atomic::Ordering::SeqCst;
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicU64};
use sys::{Server, Signal};

/// The values of `server_version_num` for which the declarations in `sys` have been compared with PostgreSQL's source.
const KNOWN_VERSIONS: RangeInclusive<u32> = 140_000..=199_999;

/// The time from the first signal to the disconnection, and from a shutdown to the end of the wait.
const GRACE_SECONDS: i64 = 1;

// The values of PostgreSQL's `XactEvent`.
const COMMIT: c_int = 0;
const ABORT: c_int = 2;
const PREPARE: c_int = 4;
const PRE_COMMIT: c_int = 5;
const PRE_PREPARE: c_int = 7;

// The values of `synchronous_commit`.
const LEVEL_LOCAL: c_int = 1;
const LEVEL_ON: c_int = 3;
const NO_LEVEL: c_int = -1;

/// The value of [`names::ENFORCE_PARAMETER`], which PostgreSQL maintains.
static ENFORCES: AtomicBool = AtomicBool::new(false);
/// The session's own `synchronous_commit` while it is raised, or else [`NO_LEVEL`].
static OWN_LEVEL: AtomicI32 = AtomicI32::new(NO_LEVEL);
/// A commit is in progress, and signals are deferred.
static IS_DEFERRING: AtomicBool = AtomicBool::new(false);
/// The timer has been started during this commit.
static HAS_TIMER: AtomicBool = AtomicBool::new(false);
/// A `SIGINT` has been deferred.
static IS_CANCELLED: AtomicBool = AtomicBool::new(false);
/// A `SIGTERM` has been deferred.
static IS_TERMINATED: AtomicBool = AtomicBool::new(false);
/// That signal may have come from the postmaster, which also sends it to end a single background worker.
static MAY_BE_SHUTDOWN: AtomicBool = AtomicBool::new(false);

/// The last flush position that this subscription worker has reported to its publisher.
static REPORTED: AtomicU64 = AtomicU64::new(0);
/// This worker has finished the initial copy of a table, and only records that from now on.
static HAS_FINISHED_COPY: AtomicBool = AtomicBool::new(false);

/// Runs in the postmaster, once it has read its configuration.
fn on_startup(server: &Server) {
    if server.version().is_some_and(|version| KNOWN_VERSIONS.contains(&version)) {
        let description =
            c"Makes commits wait for the synchronous standbys even if synchronous_commit is lower than on.";
        server.define_superuser_flag(names::ENFORCE_PARAMETER, description, &ENFORCES);
        server.install_hooks();
    }
}

fn on_transaction_event(server: &Server, event: c_int) {
    // A worker reads its subscription in a transaction before it connects to the publisher.
    if event == COMMIT && server.is_subscription_worker() {
        server.intercept_stream();
    }
    match event {
        PRE_COMMIT if server.has_transaction_id() => begin_commit(server),
        PRE_PREPARE => begin_commit(server),
        COMMIT | ABORT | PREPARE => end_commit(server),
        _ => {}
    }
}

/// Runs before a client's utility statement. These two wait for standbys without a transaction event.
fn on_utility_statement(server: &Server, tag: &CStr) {
    let waits = tag == c"COMMIT PREPARED" || tag == c"ROLLBACK PREPARED";
    // In a transaction block the statement fails. After a savepoint, no event would then end the commit.
    if waits && !server.is_in_transaction_block() {
        begin_commit(server);
    }
}

/// Runs before a subscription worker sends `message` to its publisher.
///
/// The publisher never resends the changes up to a reported flush position. PostgreSQL reports them once they are flushed locally,
/// so one wait for the local flush position covers all of them, and costs far less than a wait after each transaction.
fn on_report(server: &Server, message: &[u8]) {
    let Some(position) = flush_position(message) else { return };
    let reported = REPORTED.load(SeqCst);
    if position <= reported {
        return;
    }
    // A new worker takes the commits of its predecessor for flushed.
    if reported == 0 {
        server.flush_applied_changes();
    }
    wait_for_standbys(server);
    REPORTED.store(position, SeqCst);
}

/// Runs before a subscription worker ends its stream.
///
/// After the initial copy of a table, the worker then drops its slot on the publisher, and only afterwards commits that the table is
/// complete. A successor without that commit cannot continue the table. The wait shows that the standbys are reachable just before.
fn on_end_of_stream(server: &Server) {
    server.flush_transaction();
    wait_for_standbys(server);
    HAS_FINISHED_COPY.store(true, SeqCst);
}

/// Returns only once the synchronous standbys have all flushed WAL.
fn wait_for_standbys(server: &Server) {
    raise_level(server);
    begin_commit(server);
    server.wait_for_standbys();
    end_commit(server);
    // A shutdown or the postmaster's death ends the wait early. The worker then exits here.
    server.process_interrupts();
}

/// The flush position of a standby status update, which follows its type and the write position.
fn flush_position(message: &[u8]) -> Option<u64> {
    let positions = message.strip_prefix(b"r")?;
    Some(u64::from_be_bytes(*positions.get(8..)?.first_chunk()?))
}

/// Makes `synchronous_commit` at least `on` until [`end_commit`].
fn raise_level(server: &Server) {
    let level = server.synchronous_commit();
    if level < LEVEL_ON {
        OWN_LEVEL.store(level, SeqCst);
        server.set_synchronous_commit(LEVEL_ON);
    }
}

fn begin_commit(server: &Server) {
    if server.is_exiting() {
        // This commit drops the session's temporary tables. Nothing could end its wait, not even a shutdown.
        server.set_synchronous_commit(LEVEL_LOCAL);
    } else if HAS_FINISHED_COPY.load(SeqCst) || (ENFORCES.load(SeqCst) && server.has_client()) {
        raise_level(server);
    }
    if server.synchronous_commit() <= LEVEL_LOCAL || IS_DEFERRING.swap(true, SeqCst) {
        return;
    }
    sys::create_timer();
    // An extension can replace a handler at any time, so the handlers are exchanged for each commit.
    sys::intercept(Signal::Cancel);
    sys::intercept(Signal::Terminate);
    // A signal that PostgreSQL has already noted would end the wait at once.
    if server.pending(Signal::Terminate).load(SeqCst) != 0 {
        // This aborts the transaction and exits, unless interrupts are held off.
        server.process_interrupts();
    }
    if server.pending(Signal::Terminate).swap(0, SeqCst) != 0 {
        on_signal(Signal::Terminate, true);
    }
    if server.pending(Signal::Cancel).swap(0, SeqCst) != 0 {
        on_signal(Signal::Cancel, false);
    }
}

fn end_commit(server: &Server) {
    let level = OWN_LEVEL.swap(NO_LEVEL, SeqCst);
    if level != NO_LEVEL {
        server.set_synchronous_commit(level);
    }
    if !IS_DEFERRING.swap(false, SeqCst) {
        return;
    }
    // The timer must stop first, because PostgreSQL's handler would take its signal for a cancel request.
    if HAS_TIMER.swap(false, SeqCst) {
        sys::set_timer(0);
    }
    sys::restore(Signal::Cancel);
    sys::restore(Signal::Terminate);
    MAY_BE_SHUTDOWN.store(false, SeqCst);
    if IS_TERMINATED.swap(false, SeqCst) {
        sys::send_to_self(Signal::Terminate);
    }
    // A statement that goes on, such as a procedure, is cancelled. One that has committed must not report an error.
    if IS_CANCELLED.swap(false, SeqCst) && (server.is_in_statement() || !server.has_client()) {
        sys::send_to_self(Signal::Cancel);
    }
}

/// Runs in a signal handler.
fn on_signal(signal: Signal, may_be_from_postmaster: bool) {
    match signal {
        Signal::Cancel => IS_CANCELLED.store(true, SeqCst),
        Signal::Terminate => IS_TERMINATED.store(true, SeqCst),
    }
    if !IS_DEFERRING.load(SeqCst) {
        return;
    }
    let is_first = !HAS_TIMER.swap(true, SeqCst);
    let may_be_shutdown = signal == Signal::Terminate && may_be_from_postmaster;
    if is_first || may_be_shutdown {
        sys::set_timer(GRACE_SECONDS);
    }
    if may_be_shutdown {
        MAY_BE_SHUTDOWN.store(true, SeqCst);
    }
}

/// Runs in a signal handler.
fn on_timer(server: &Server) {
    if !IS_DEFERRING.load(SeqCst) {
        return;
    }
    server.disconnect_client();
    if MAY_BE_SHUTDOWN.swap(false, SeqCst) && is_server_stopping() {
        IS_TERMINATED.store(false, SeqCst);
        sys::restore(Signal::Terminate);
        sys::send_to_self(Signal::Terminate);
    }
}

/// Reads the postmaster's status from the last line of its lock file. A backend runs in the data directory.
fn is_server_stopping() -> bool {
    let mut buffer = [0; 4096];
    sys::read_file(c"postmaster.pid", &mut buffer).ends_with(b"\nstopping\n")
}
