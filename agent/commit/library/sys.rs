//! All unsafe code of the library: its calls to PostgreSQL and the C library, and its entry points.
//!
//! The code is sound under these conditions:
//!
//! - **PostgreSQL's symbols have the types that [`Server`] declares.** They are the same in the versions 14 to 19. In another
//!   version, only `shmem_startup_hook` and `GetConfigOption` are used. In a program that lacks a symbol, none is.
//! - **The C structures have the layouts below**, as in glibc and musl on the architectures that `build.rs` lists.
//! - **One thread runs the hooks.** A `static mut` is written before the hook or handler that reads it is installed.
//! - **The signal handler calls only async-signal-safe functions**, and shares only atomic values with other code.
//!
//! PostgreSQL's symbols are looked up at run time, because every program that PostgreSQL starts loads this library too.

use crate::names::{CHECK_ANSWER, CHECK_VARIABLE};
use core::ffi::{CStr, c_char, c_int, c_void};
use core::ptr::{null, null_mut};
use core::sync::atomic::Ordering::SeqCst;
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU64};

type Pointer = *mut c_void;
type Text = *const c_char;
type StartupHook = unsafe extern "C" fn();
type UtilityHook = unsafe extern "C" fn(Pointer, Text, bool, c_int, Pointer, Pointer, Pointer, Pointer);
type SendMessage = unsafe extern "C" fn(Pointer, *const u8, c_int);
type EndStream = unsafe extern "C" fn(Pointer, Pointer);
type DefineFlag = unsafe extern "C" fn(Text, Text, Text, *mut bool, bool, c_int, c_int, Text, Text, Text);

const PGC_SUSET: c_int = 5;
const PROCESS_UTILITY_TOPLEVEL: c_int = 0;
const SA_SIGINFO: c_int = 4;
const SA_RESTART: c_int = 0x1000_0000;
const SI_TIMER: c_int = -2;
const SIGEV_SIGNAL: c_int = 0;
const CLOCK_MONOTONIC: c_int = 1;
const SHUT_RDWR: c_int = 2;
const O_RDONLY: c_int = 0;

/// `SIGINT` and `SIGTERM`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    Cancel = 2,
    Terminate = 15,
}

/// `struct sigaction`.
#[repr(C)]
struct Action {
    handler: Option<extern "C" fn(c_int, &SignalInfo, Pointer)>,
    mask: [u64; 16],
    flags: c_int,
    restorer: usize,
}

/// The start of `siginfo_t`.
#[repr(C)]
struct SignalInfo {
    number_and_errno: [c_int; 2],
    code: c_int,
    padding: c_int,
    sender: c_int,
}

/// `struct sigevent`.
#[repr(C)]
struct TimerEvent {
    value: usize,
    signal: c_int,
    notify: c_int,
    padding: [c_int; 12],
}

// Before version 2.34, glibc has some of these functions in libdl and librt.
#[link(name = "dl")]
#[link(name = "rt")]
#[link(name = "c")]
unsafe extern "C" {
    safe fn abort() -> !;
    safe fn raise(signal: c_int) -> c_int;
    safe fn __errno_location() -> *mut c_int;
    fn dlsym(handle: Pointer, name: Text) -> Pointer;
    fn getenv(name: Text) -> Text;
    fn open(path: Text, flags: c_int, ...) -> c_int;
    fn read(file: c_int, buffer: *mut c_void, length: usize) -> isize;
    fn write(file: c_int, buffer: *const c_void, length: usize) -> isize;
    fn close(file: c_int) -> c_int;
    fn shutdown(socket: c_int, how: c_int) -> c_int;
    fn sigaction(signal: c_int, new: *const Action, old: *mut Action) -> c_int;
    fn timer_create(clock: c_int, event: *const TimerEvent, timer: *mut Pointer) -> c_int;
    fn timer_settime(timer: Pointer, flags: c_int, new: *const [i64; 4], old: Pointer) -> c_int;
}

/// Declares [`Server`], with the name of each field's symbol. Every field is a pointer.
macro_rules! symbols {
    ($($field:ident = $symbol:literal: $type:ty,)*) => {
        /// PostgreSQL's variables and functions.
        pub(crate) struct Server { $($field: $type,)* }

        fn find_server() -> Option<Server> {
            // SAFETY: a null handle searches the whole program, and each symbol has the declared type.
            unsafe {
                Some(Server { $($field: core::mem::transmute::<Pointer, Option<$type>>(dlsym(null_mut(), $symbol.as_ptr()))?,)* })
            }
        }
    };
}

symbols! {
    startup_hook = c"shmem_startup_hook": &'static AtomicPtr<c_void>,
    utility_hook = c"ProcessUtility_hook": &'static AtomicPtr<c_void>,
    cancel_pending = c"QueryCancelPending": &'static AtomicI32,
    die_pending = c"ProcDiePending": &'static AtomicI32,
    postmaster_pid = c"PostmasterPid": &'static AtomicI32,
    // The first field of a `Port` is the client's socket.
    port = c"MyProcPort": &'static AtomicPtr<c_int>,
    active_portal = c"ActivePortal": &'static AtomicPtr<c_void>,
    level = c"synchronous_commit": &'static AtomicI32,
    assign_level = c"assign_synchronous_commit": unsafe extern "C" fn(c_int, Pointer),
    config_option = c"GetConfigOption": unsafe extern "C" fn(Text, bool, bool) -> Text,
    define_flag = c"DefineCustomBoolVariable": DefineFlag,
    register_callback = c"RegisterXactCallback": unsafe extern "C" fn(extern "C" fn(c_int, Pointer), Pointer),
    standard_utility = c"standard_ProcessUtility": UtilityHook,
    command_tag = c"CreateCommandTag": unsafe extern "C" fn(Pointer) -> c_int,
    tag_name = c"GetCommandTagName": unsafe extern "C" fn(c_int) -> Text,
    transaction_id = c"GetTopTransactionIdIfAny": extern "C" fn() -> u32,
    is_transaction_block = c"IsTransactionBlock": extern "C" fn() -> bool,
    is_logical_worker = c"IsLogicalWorker": extern "C" fn() -> bool,
    process_interrupts = c"ProcessInterrupts": extern "C" fn(),
    is_exiting = c"proc_exit_inprogress": &'static AtomicBool,
    last_record_end = c"XactLastRecEnd": &'static AtomicU64,
    flush = c"XLogFlush": unsafe extern "C" fn(u64),
    holdoff_count = c"InterruptHoldoffCount": &'static AtomicI32,
    // A table of functions, or null in a process that has not loaded `libpqwalreceiver`.
    receiver_functions = c"WalReceiverFunctions": &'static AtomicPtr<Pointer>,
    origin_progress = c"replorigin_session_get_progress": unsafe extern "C" fn(bool) -> u64,
    // Version 14 has no parameter, and ignores the argument.
    flush_position = c"GetFlushRecPtr": unsafe extern "C" fn(Pointer) -> u64,
    wait_for_lsn = c"SyncRepWaitForLSN": unsafe extern "C" fn(u64, bool),
}

const NO_ACTION: Action = Action { handler: None, mask: [0; 16], flags: 0, restorer: 0 };

static mut SERVER: Option<Server> = None;
static mut NEXT_STARTUP_HOOK: Option<StartupHook> = None;
static mut NEXT_UTILITY_HOOK: Option<UtilityHook> = None;
static mut NEXT_SEND: Option<SendMessage> = None;
static mut NEXT_END_STREAM: Option<EndStream> = None;
static mut CANCEL_ACTION: Action = NO_ACTION;
static mut TERMINATE_ACTION: Action = NO_ACTION;
static mut TIMER: Option<Pointer> = None;

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = on_load;

/// Runs before `main`, when PostgreSQL cannot allocate memory yet.
extern "C" fn on_load() {
    let Some(server) = find_server() else { return };
    // SAFETY: no hook is installed yet, the hook variable holds a function of this type or null, and the texts are constants.
    unsafe {
        let next = server.startup_hook.swap(startup_hook as Pointer, SeqCst);
        NEXT_STARTUP_HOOK = core::mem::transmute::<Pointer, Option<StartupHook>>(next);
        SERVER = Some(server);
        if !getenv(CHECK_VARIABLE.as_ptr()).is_null() {
            write(1, CHECK_ANSWER.as_ptr().cast(), CHECK_ANSWER.len());
        }
    }
}

fn server() -> &'static Server {
    let server = &raw const SERVER;
    // SAFETY: only `on_load` writes it.
    unsafe { (*server).as_ref() }.unwrap_or_else(|| abort())
}

extern "C" fn startup_hook() {
    // The postmaster calls the hook again after a backend has crashed.
    static HAS_RUN: AtomicBool = AtomicBool::new(false);
    // SAFETY: this is the call that PostgreSQL would have made.
    unsafe { NEXT_STARTUP_HOOK.inspect(|next| next()) };
    if !HAS_RUN.swap(true, SeqCst) {
        crate::on_startup(server());
    }
}

extern "C" fn transaction_callback(event: c_int, _: Pointer) {
    crate::on_transaction_event(server(), event);
}

unsafe extern "C" fn utility_hook(
    plan: Pointer,
    text: Text,
    is_read_only: bool,
    context: c_int,
    parameters: Pointer,
    environment: Pointer,
    receiver: Pointer,
    completion: Pointer,
) {
    let server = server();
    // SAFETY: `plan` is a `PlannedStmt`, every tag has a constant name, and the next hook gets PostgreSQL's own arguments.
    unsafe {
        if context == PROCESS_UTILITY_TOPLEVEL {
            let tag = (server.tag_name)((server.command_tag)(plan));
            crate::on_utility_statement(server, CStr::from_ptr(tag));
        }
        let next = NEXT_UTILITY_HOOK.unwrap_or(server.standard_utility);
        next(plan, text, is_read_only, context, parameters, environment, receiver, completion);
    }
}

unsafe extern "C" fn send_hook(connection: Pointer, message: *const u8, length: c_int) {
    // SAFETY: the message has this length, and the original function gets PostgreSQL's own arguments.
    unsafe {
        crate::on_report(server(), core::slice::from_raw_parts(message, length.cast_unsigned() as usize));
        NEXT_SEND.inspect(|next| next(connection, message, length));
    }
}

unsafe extern "C" fn end_stream_hook(connection: Pointer, next_timeline: Pointer) {
    crate::on_end_of_stream(server());
    // SAFETY: the original function gets PostgreSQL's own arguments.
    unsafe { NEXT_END_STREAM.inspect(|next| next(connection, next_timeline)) };
}

extern "C" fn signal_handler(number: c_int, info: &SignalInfo, _: Pointer) {
    // SAFETY: the C library returns this thread's `errno`.
    let errno = unsafe { *__errno_location() };
    let signal = if number == Signal::Cancel as c_int { Signal::Cancel } else { Signal::Terminate };
    if info.code == SI_TIMER {
        crate::on_timer(server());
    } else {
        crate::on_signal(signal, info.sender == server().postmaster_pid.load(SeqCst));
    }
    // SAFETY: as above.
    unsafe { *__errno_location() = errno };
}

#[cfg(not(test))]
#[panic_handler]
fn on_panic(_: &core::panic::PanicInfo) -> ! {
    abort()
}

impl Server {
    /// The value of `server_version_num`.
    pub(crate) fn version(&self) -> Option<u32> {
        // SAFETY: the result is null, or a string that is valid until the next call.
        let text = unsafe { (self.config_option)(c"server_version_num".as_ptr(), true, false).as_ref() }?;
        // SAFETY: as above.
        unsafe { CStr::from_ptr(text) }.to_str().ok()?.parse().ok()
    }

    /// Defines a Boolean parameter that is off by default, and that only a superuser can set.
    pub(crate) fn define_superuser_flag(&self, name: &CStr, text: &'static CStr, value: &'static AtomicBool) {
        let define = self.define_flag;
        let none = null();
        // SAFETY: PostgreSQL copies the name, and keeps only the static pointers. The long description and the hooks are optional.
        unsafe {
            define(name.as_ptr(), text.as_ptr(), none, value.as_ptr(), false, PGC_SUSET, 0, none, none, none)
        }
    }

    pub(crate) fn install_hooks(&self) {
        // SAFETY: the functions have the types that PostgreSQL expects, and the postmaster calls neither.
        unsafe {
            (self.register_callback)(transaction_callback, null_mut());
            let next = self.utility_hook.swap(utility_hook as Pointer, SeqCst);
            NEXT_UTILITY_HOOK = core::mem::transmute::<Pointer, Option<UtilityHook>>(next);
        }
    }

    /// Replaces `walrcv_endstreaming` and `walrcv_send` in this process, once. A parallel apply worker has neither.
    pub(crate) fn intercept_stream(&self) {
        let table = self.receiver_functions.load(SeqCst);
        // SAFETY: the table is writable, and has functions of these types at these indexes.
        unsafe {
            let next = NEXT_SEND;
            if next.is_none() && !table.is_null() {
                let (end_stream, send) = if self.version() < Some(170_000) { (8, 10) } else { (9, 11) };
                NEXT_END_STREAM = Some(table.add(end_stream).cast::<EndStream>().replace(end_stream_hook));
                NEXT_SEND = Some(table.add(send).cast::<SendMessage>().replace(send_hook));
            }
        }
    }

    /// Flushes the WAL that the open transaction has written, if any.
    pub(crate) fn flush_transaction(&self) {
        // SAFETY: the position is 0, or the end of a record.
        unsafe { (self.flush)(self.last_record_end.load(SeqCst)) };
    }

    /// Flushes the WAL of all transactions that this worker's subscription has committed. Only for a worker that streams.
    pub(crate) fn flush_applied_changes(&self) {
        // SAFETY: a worker sets up its replication origin before it starts to stream.
        unsafe { (self.origin_progress)(true) };
    }

    /// Waits until the synchronous standbys have flushed all WAL that this server has flushed.
    pub(crate) fn wait_for_standbys(&self) {
        self.holdoff_count.fetch_add(1, SeqCst);
        // SAFETY: the pointer is optional, and interrupts are held off as the wait requires.
        unsafe { (self.wait_for_lsn)((self.flush_position)(null_mut()), false) };
        self.holdoff_count.fetch_sub(1, SeqCst);
    }

    pub(crate) fn is_exiting(&self) -> bool {
        self.is_exiting.load(SeqCst)
    }

    pub(crate) fn has_transaction_id(&self) -> bool {
        (self.transaction_id)() != 0
    }

    pub(crate) fn is_in_transaction_block(&self) -> bool {
        (self.is_transaction_block)()
    }

    pub(crate) fn is_in_statement(&self) -> bool {
        !self.active_portal.load(SeqCst).is_null()
    }

    pub(crate) fn is_subscription_worker(&self) -> bool {
        (self.is_logical_worker)()
    }

    pub(crate) fn has_client(&self) -> bool {
        !self.port.load(SeqCst).is_null()
    }

    /// Ends the connection, but leaves the descriptor open for PostgreSQL.
    pub(crate) fn disconnect_client(&self) {
        // SAFETY: a backend never frees its `Port`.
        unsafe { self.port.load(SeqCst).as_ref().map(|socket| shutdown(*socket, SHUT_RDWR)) };
    }

    /// The flag in which PostgreSQL's own handler notes this signal.
    pub(crate) fn pending(&self, signal: Signal) -> &AtomicI32 {
        if signal == Signal::Cancel { self.cancel_pending } else { self.die_pending }
    }

    pub(crate) fn process_interrupts(&self) {
        (self.process_interrupts)();
    }

    pub(crate) fn synchronous_commit(&self) -> c_int {
        self.level.load(SeqCst)
    }

    pub(crate) fn set_synchronous_commit(&self, level: c_int) {
        self.level.store(level, SeqCst);
        // SAFETY: the function accepts any level, and ignores its second argument.
        unsafe { (self.assign_level)(level, null_mut()) }
    }
}

fn saved_action(signal: Signal) -> *mut Action {
    if signal == Signal::Cancel { &raw mut CANCEL_ACTION } else { &raw mut TERMINATE_ACTION }
}

/// Replaces the handler of a signal. Both signals are blocked while the new handler runs.
pub(crate) fn intercept(signal: Signal) {
    let mut action = Action { handler: Some(signal_handler), flags: SA_SIGINFO | SA_RESTART, ..NO_ACTION };
    action.mask[0] = 1 << (Signal::Cancel as c_int - 1) | 1 << (Signal::Terminate as c_int - 1);
    // SAFETY: both pointers are valid. The handler reads the saved action only when the timer expires, a second later.
    unsafe { sigaction(signal as c_int, &action, saved_action(signal)) };
}

/// Reinstalls the handler that [`intercept`] has replaced.
pub(crate) fn restore(signal: Signal) {
    // SAFETY: the C library has filled in the action.
    unsafe { sigaction(signal as c_int, saved_action(signal), null_mut()) };
}

pub(crate) fn send_to_self(signal: Signal) {
    raise(signal as c_int);
}

/// Creates this process's timer unless it exists. That is not async-signal-safe, so it precedes [`intercept`].
pub(crate) fn create_timer() {
    let event =
        TimerEvent { value: 0, signal: Signal::Cancel as c_int, notify: SIGEV_SIGNAL, padding: [0; 12] };
    let mut timer = null_mut();
    // SAFETY: the pointers are valid, and the signal handler is not installed.
    unsafe {
        let existing = TIMER;
        if existing.is_none() && timer_create(CLOCK_MONOTONIC, &event, &mut timer) == 0 {
            TIMER = Some(timer);
        }
    }
}

/// Makes the timer expire once after this time, or stops it with 0.
pub(crate) fn set_timer(seconds: i64) {
    // SAFETY: the timer exists, and the array is an `itimerspec`: an interval and a delay, in seconds and nanoseconds.
    unsafe { TIMER.map(|timer| timer_settime(timer, 0, &[0, 0, seconds, 0], null_mut())) };
}

/// The start of a file; empty if it cannot be read.
pub(crate) fn read_file<'a>(path: &CStr, buffer: &'a mut [u8]) -> &'a [u8] {
    // SAFETY: the path and the buffer are valid. If `open` fails, the other calls fail without an effect.
    let length = unsafe {
        let file = open(path.as_ptr(), O_RDONLY);
        let length = read(file, buffer.as_mut_ptr().cast(), buffer.len());
        close(file);
        length
    };
    buffer.get(..length.cast_unsigned()).unwrap_or_default()
}
