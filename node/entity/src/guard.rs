//! Tells whether a kind in Rust has a guard of its own. The removal of a parent reads only the children that have one.
//!
//! Rust cannot say whether a provided method is overridden, so the provided [`Entity::deletable`] notes that it has run.

use std::any::TypeId;
use std::cell::Cell;

use crate::Entity;
use crate::erased::contain;

thread_local! {
    /// The kind for which the provided function has run last. A guard may call that of another kind.
    static PROVIDED_FOR: Cell<Option<TypeId>> = const { Cell::new(None) };
}

pub(crate) fn note_provided<E: Entity + ?Sized>() {
    PROVIDED_FOR.set(Some(TypeId::of::<E>()));
}

pub(crate) fn is_declared<E: Entity>() -> bool {
    PROVIDED_FOR.set(None);
    let has_answered = contain(E::KIND, "deletable", || E::deletable(&E::State::default())).is_ok();
    !has_answered || PROVIDED_FOR.get() != Some(TypeId::of::<E>())
}
