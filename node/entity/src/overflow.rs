//! Tells whether a kind in Rust is compiled without overflow checks, so that it would store a wrapped integer for ever.
//!
//! A library cannot read the profile of the crate that uses it. But a generic function is compiled in the crate that names its types,
//! and the standard library's `Add::add` follows the setting of that crate. So an overflow is tried in a function that is generic
//! over the kind.

use std::hint::black_box;
use std::marker::PhantomData;
use std::ops::Add;
use std::panic;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// Held while the panic hook is replaced.
static TRIAL: Mutex<()> = Mutex::new(());

/// True if integers wrap in the crate that adds the kind `K` to a registry. Panics must unwind.
pub(crate) fn wraps<K>() -> bool {
    !panics_quietly(|| {
        black_box(PhantomData::<K>);
        // The operator `+` would follow the setting of this crate.
        black_box(Add::add(black_box(u8::MAX), 1_u8));
    })
}

/// The program's panic hook does not see this panic, because it might print or report it. It still sees those of other threads.
fn panics_quietly(code: fn()) -> bool {
    let _turn = TRIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let hook = Arc::new(panic::take_hook());
    let for_others = hook.clone();
    let own_thread = thread::current().id();
    panic::set_hook(Box::new(move |panic| {
        if thread::current().id() != own_thread {
            for_others(panic);
        }
    }));

    let has_panicked = panic::catch_unwind(code).is_err();

    drop(panic::take_hook());
    panic::set_hook(Arc::try_unwrap(hook).unwrap_or_else(|hook| Box::new(move |panic| hook(panic))));
    has_panicked
}
