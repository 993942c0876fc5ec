//! Ends a test that is in an endless loop, and prints where it is. It also fails a test whose code calls `exit`.
//!
//! A single thread cannot be killed, so the watchdog exits. It is therefore off unless `STUCK_AFTER` contains a
//! number of seconds. `make project` sets this variable, and gives each test a process of its own.
//!
//! The watchdog counts CPU time, so a busy machine does not matter, and the signal goes to the thread that uses
//! this time.

#![expect(unsafe_code, reason = "only a signal can interrupt a loop")]

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::io::Write as _;
use std::sync::OnceLock;

/// The backtrace needs memory, and the signal may have interrupted the allocator. The process then ends after this many
/// seconds, without a backtrace.
const BACKTRACE_SECONDS: u32 = 20;

static SECONDS: OnceLock<libc::time_t> = OnceLock::new();

thread_local! {
    static IS_MAIN: Cell<bool> = const { Cell::new(false) };
}

/// Runs before `main` in every test binary that uses this crate, so that no test has to start the watchdog.
#[used]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
#[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
static START: extern "C" fn() = start;

extern "C" fn start() {
    if let Some(seconds) = std::env::var("STUCK_AFTER").ok().and_then(|text| text.parse().ok()) {
        SECONDS.get_or_init(|| seconds);
        let handler: extern "C" fn(libc::c_int) = end_stuck_test;
        // SAFETY: the handler never returns to the code that it has interrupted.
        unsafe { libc::signal(libc::SIGPROF, handler as libc::sighandler_t) };
        IS_MAIN.set(true);
        // SAFETY: the handler uses nothing that is destroyed before it runs.
        unsafe { libc::atexit(reject_early_exit) };
        feed();
    }
}

/// A test has a thread of its own, and the harness exits from the main thread. So this does not depend on the exit code or
/// on the output, both of which the code under test can choose.
extern "C" fn reject_early_exit() {
    if !IS_MAIN.get() {
        // SAFETY: the call runs no more code of this process.
        unsafe { libc::_exit(101) }
    }
}

/// Resets the timer. A long test calls this whenever it has made progress.
pub fn feed() {
    let Some(&tv_sec) = SECONDS.get() else { return };
    let timer = libc::itimerval {
        it_interval: libc::timeval { tv_sec: 0, tv_usec: 0 },
        it_value: libc::timeval { tv_sec, tv_usec: 0 },
    };
    // SAFETY: the first pointer is valid, and the second one may be null.
    unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, std::ptr::null_mut()) };
}

extern "C" fn end_stuck_test(_signal: libc::c_int) {
    // SAFETY: the call only sets a timer.
    unsafe { libc::alarm(BACKTRACE_SECONDS) };
    let mut output = std::io::stderr();
    // The exit code reports the failure also without these lines.
    let _ = writeln!(output, "\nThe test is stuck, probably in an endless loop.");
    let _ = writeln!(output, "{}", Backtrace::force_capture());
    // SAFETY: the call runs no more code of this process.
    unsafe { libc::_exit(101) }
}
