//! The entity for which a kind's code runs on this thread, so that its log lines can name it. A span would do the same, but every
//! command would pay for it, whereas this only stores a pointer.

use std::cell::Cell;
use std::panic::{UnwindSafe, catch_unwind};

use scoped_tls_hkt::scoped_thread_local;

use crate::key::EntityKey;

scoped_thread_local!(static ENTITY: EntityKey);

thread_local! {
    static IS_IN_KIND: Cell<bool> = const { Cell::new(false) };
}

/// Runs a kind's code for this entity.
#[inline]
pub fn within<T>(entity: &EntityKey, code: impl FnOnce() -> T) -> T {
    ENTITY.set(entity, code)
}

/// The entity of the innermost [`within`] on this thread.
pub fn current() -> Option<EntityKey> {
    ENTITY.is_set().then(|| ENTITY.with(EntityKey::clone))
}

/// Runs any code of a kind, such as its parser for commands, and catches its panic.
#[inline]
pub fn catch_panic<T>(code: impl FnOnce() -> T + UnwindSafe) -> std::thread::Result<T> {
    let outer = IS_IN_KIND.replace(true);
    let result = catch_unwind(code);
    IS_IN_KIND.set(outer);
    result
}

/// True inside [`catch_panic`], so that a panic hook can tell a kind's panic from Berth's.
pub fn is_in_kind() -> bool {
    IS_IN_KIND.get()
}
