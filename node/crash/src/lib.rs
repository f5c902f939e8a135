//! Delays the end of a crashing process, so that another thread can report the cause. This is the only crate with `unsafe` code of
//! its own, and it knows nothing of Berth. Only a `main` may use it, because signal handlers belong to the whole process.
//!
//! The handler runs on the small signal stack that Rust gives each thread, and may have interrupted the allocator or the holder of any
//! lock. So it only reads atomics and sleeps. It then puts the previous handlers back and returns. The faulting instruction runs
//! again, and the process ends exactly as it would have without this crate.

use std::ffi::c_int;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, mem, ptr};

/// A stack overflow raises SIGSEGV on Linux, and either that or SIGBUS on macOS.
const SIGNALS: [c_int; 3] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGABRT];
/// The handler sleeps in such steps, and for five seconds at most.
const STEP: libc::timespec = libc::timespec { tv_sec: 0, tv_nsec: 10_000_000 };
const STEPS_MAX: u32 = 500;
/// Time limit for the child of [`panics_abort`], in seconds.
const TRIAL_SECONDS_MAX: u32 = 2;
/// Exit code of that child if its panic has aborted.
const ABORTED: c_int = 86;

static INSTALLED: OnceLock<Installed> = OnceLock::new();
static IS_RELEASED: AtomicBool = AtomicBool::new(false);

/// The way in which a thread ends its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// A stack overflow, or another invalid access to memory.
    Fault,
    Abort,
}

struct Installed {
    is_delayed: fn(Crash) -> bool,
    /// In the order of [`SIGNALS`].
    previous: [libc::sigaction; 3],
}

/// From now on, a crashing thread calls `is_delayed`. If that returns true, the thread waits for [`release`]. Only the first call has
/// an effect.
///
/// `is_delayed` runs in the signal handler, so it must not allocate, lock or panic.
pub fn install(is_delayed: fn(Crash) -> bool) {
    let previous = SIGNALS.map(|signal| exchange(signal, None));
    if INSTALLED.set(Installed { is_delayed, previous }).is_ok() {
        for signal in SIGNALS {
            exchange(signal, Some(&action_of(delay)));
        }
    }
}

/// Lets the crashed thread end the process.
pub fn release() {
    IS_RELEASED.store(true, Ordering::Release);
}

/// True if the program was built with `panic = "abort"`. The last crate of a program decides that, and a library that was compiled
/// apart from it cannot tell. So a short-lived child process tries a panic. Call this before starting threads.
pub fn panics_abort() -> bool {
    if cfg!(panic = "abort") {
        return true;
    }

    // SAFETY: The child runs none of the program's code apart from its allocator, and ends with `_exit`. If another thread held one
    // of the locks that unwinding needs, the child waits for it until the alarm ends the child.
    let child = unsafe { libc::fork() };
    if child == 0 {
        exchange(libc::SIGABRT, Some(&action_of(exit_as_aborted)));
        // SAFETY: This call has no preconditions.
        unsafe { libc::alarm(TRIAL_SECONDS_MAX) };
        drop(catch_unwind(|| resume_unwind(Box::new(()))));
        // SAFETY: Likewise.
        unsafe { libc::_exit(0) };
    }

    child > 0 && exit_code_of(child) == Some(ABORTED)
}

extern "C" fn delay(signal: c_int) {
    let Some(installed) = INSTALLED.get() else { return };
    if (installed.is_delayed)(if signal == libc::SIGABRT { Crash::Abort } else { Crash::Fault }) {
        let mut steps = 0;
        while steps < STEPS_MAX && !IS_RELEASED.load(Ordering::Acquire) {
            // SAFETY: The first pointer is to a valid time, and the second may be null.
            unsafe { libc::nanosleep(&STEP, ptr::null_mut()) };
            steps += 1;
        }
    }

    // All of them, because Rust's own handler goes on to abort, and the signal stack may have no room for a second handler.
    for (signal, previous) in SIGNALS.iter().zip(&installed.previous) {
        exchange(*signal, Some(previous));
    }
    if signal == libc::SIGABRT {
        // SAFETY: This call has no preconditions. The signal is blocked until this handler returns.
        unsafe { libc::raise(signal) };
    }
}

extern "C" fn exit_as_aborted(_signal: c_int) {
    // SAFETY: This call has no preconditions.
    unsafe { libc::_exit(ABORTED) }
}

fn action_of(handler: extern "C" fn(c_int)) -> libc::sigaction {
    libc::sigaction { sa_sigaction: handler as libc::sighandler_t, sa_flags: libc::SA_ONSTACK, ..default_action() }
}

fn default_action() -> libc::sigaction {
    // SAFETY: All zeros are a valid value of this type: the default action, with an empty mask and no flags.
    unsafe { mem::zeroed() }
}

/// Returns the signal's action, and replaces it if there is a new one.
fn exchange(signal: c_int, new: Option<&libc::sigaction>) -> libc::sigaction {
    let mut previous = default_action();
    // SAFETY: Both pointers are valid or null. Each new action is one of this file, or one that the system has returned.
    unsafe { libc::sigaction(signal, new.map_or(ptr::null(), ptr::from_ref), &raw mut previous) };
    previous
}

/// Waits for a child. `None` if a signal has ended it.
fn exit_code_of(child: libc::pid_t) -> Option<c_int> {
    let mut status = 0;
    // SAFETY: The pointer is to a valid integer.
    while unsafe { libc::waitpid(child, &raw mut status, 0) } != child {
        if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return None;
        }
    }
    libc::WIFEXITED(status).then(|| libc::WEXITSTATUS(status))
}
