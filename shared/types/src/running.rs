//! The entity for which a kind's code runs on this thread, so that its log lines can name it. A span would do the same, but every
//! command would pay for it, whereas this only stores a pointer.

use scoped_tls_hkt::scoped_thread_local;

use crate::key::EntityKey;

scoped_thread_local!(static ENTITY: EntityKey);

/// Runs a kind's code for this entity.
#[inline]
pub fn within<T>(entity: &EntityKey, code: impl FnOnce() -> T) -> T {
    ENTITY.set(entity, code)
}

/// The entity of the innermost [`within`] on this thread.
pub fn current() -> Option<EntityKey> {
    ENTITY.is_set().then(|| ENTITY.with(EntityKey::clone))
}
