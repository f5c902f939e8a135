//! Shows other threads whose code each thread runs, so that a node can name a kind that hangs or crashes. It judges nothing, and
//! reads no clock.
//!
//! The node [notes](note) an entity and a command in the slot of its thread. While that note stands, the slot counts each time that
//! the thread enters or leaves a kind's own code. A count that stays odd therefore means that this code has not returned. The time
//! that a decision waits for the store, for a lock of the node or for a script is never taken for that.
//!
//! Every command passes here. A note takes one uncontended lock and copies two short texts, and only its first uses allocate.

use std::cell::Cell;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The [`Subject::node`] of work that is no command, such as folding committed events.
pub const NO_COMMAND: u64 = 0;

/// Slots are reused and never freed, so there are as many as there were threads at one time.
static SLOTS: Mutex<Vec<&'static Slot>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: Lease = Lease::take();
    /// This thread's slot, while a note stands. It has no destructor, so a signal handler may read it.
    static NOTED: Cell<Option<&'static Slot>> = const { Cell::new(None) };
}

/// Aligned, so that no two threads write to one cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Slot {
    /// Odd while the thread is in a kind's code. Only that thread writes it.
    step: AtomicU64,
    subject: Mutex<Subject>,
    has_faulted: AtomicBool,
    has_aborted: AtomicBool,
    is_taken: AtomicBool,
    /// On Linux, the thread's folder in `/proc`.
    folder: Mutex<Option<PathBuf>>,
}

/// The work for which a kind's code runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Tells the nodes of one process apart.
    pub node: u64,
    /// As `kind/id`.
    pub entity: String,
    pub command: String,
}

/// Keeps a note standing until it is dropped. It cannot leave its thread.
#[derive(Debug)]
#[must_use]
pub struct Note {
    is_outermost: bool,
    thread: PhantomData<*const ()>,
}

/// Undoes a step into or out of a kind's code when it is dropped.
pub(crate) struct Crossing(Option<&'static Slot>);

struct Lease(&'static Slot);

/// Notes the work of this thread. Within another note, the outer one stays.
pub fn note(node: u64, entity: &str, command: &str) -> Note {
    let slot = if NOTED.get().is_none() { OWN.try_with(|lease| lease.0).ok() } else { None };
    if let Some(slot) = slot {
        let mut subject = lock(&slot.subject);
        subject.node = node;
        entity.clone_into(&mut subject.entity);
        command.clone_into(&mut subject.command);
        drop(subject);
        NOTED.set(Some(slot));
    }
    Note { is_outermost: slot.is_some(), thread: PhantomData }
}

/// The slots of all threads. Each keeps its place in the list.
pub fn all() -> Vec<&'static Slot> {
    lock(&SLOTS).clone()
}

/// Marks this thread as having overflowed its stack, and returns whether it has a note. The stack may run out in the node's code,
/// if a kind has left too little of it. A signal handler may call this.
pub fn mark_fault() -> bool {
    NOTED.get().inspect(|slot| slot.has_faulted.store(true, Ordering::Release)).is_some()
}

/// Likewise for an abort, but only within a kind's code, because the node itself aborts after a failure of its disk.
pub fn mark_abort() -> bool {
    let slot = NOTED.get().filter(|slot| slot.run().is_some());
    slot.inspect(|slot| slot.has_aborted.store(true, Ordering::Release)).is_some()
}

/// Counts this thread as being in a kind's code.
pub(crate) fn enter_kind() -> Crossing {
    Crossing::of(NOTED.get().filter(|slot| slot.run().is_none()))
}

/// Counts this thread as being in the node's code, which a kind has called.
pub(crate) fn leave_kind() -> Crossing {
    Crossing::of(NOTED.get().filter(|slot| slot.run().is_some()))
}

impl Slot {
    /// A number for the present stay in a kind's code, if the thread is there.
    pub fn run(&self) -> Option<u64> {
        Some(self.step.load(Ordering::Acquire)).filter(|step| step % 2 == 1)
    }

    /// The latest note. It belongs to a [run](Self::run) if that is still the same afterwards.
    pub fn subject(&self) -> Subject {
        lock(&self.subject).clone()
    }

    pub fn has_faulted(&self) -> bool {
        self.has_faulted.load(Ordering::Acquire)
    }

    pub fn has_aborted(&self) -> bool {
        self.has_aborted.load(Ordering::Acquire)
    }

    /// The folder in which Linux describes the thread.
    pub fn folder(&self) -> Option<PathBuf> {
        lock(&self.folder).clone()
    }

    fn advance(&self) {
        self.step.store(self.step.load(Ordering::Relaxed) + 1, Ordering::Release);
    }
}

impl Drop for Note {
    fn drop(&mut self) {
        if self.is_outermost {
            NOTED.set(None);
        }
    }
}

impl Crossing {
    fn of(slot: Option<&'static Slot>) -> Self {
        Self(slot.inspect(|slot| slot.advance()))
    }
}

impl Drop for Crossing {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            slot.advance();
        }
    }
}

impl Lease {
    fn take() -> Self {
        let folder = std::fs::read_link("/proc/thread-self").ok().map(|own| PathBuf::from("/proc").join(own));

        let mut slots = lock(&SLOTS);
        let free = slots.iter().copied().find(|slot| !slot.is_taken.load(Ordering::Acquire));
        let slot = free.unwrap_or_else(|| {
            let new: &'static Slot = Box::leak(Box::default());
            slots.push(new);
            new
        });
        slot.is_taken.store(true, Ordering::Release);
        *lock(&slot.folder) = folder;
        Self(slot)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.is_taken.store(false, Ordering::Release);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::erased::contain;

    fn own() -> &'static Slot {
        OWN.with(|lease| lease.0)
    }

    #[test]
    fn a_run_lasts_while_the_kind_has_control() {
        let _note = note(7, "cart/a", "add-item");
        assert_eq!(own().run(), None);

        let decide = || {
            let before = own().run().unwrap();
            let answering = leave_kind();
            assert_eq!(own().run(), None, "the node answers a read");
            assert!(!mark_abort());
            drop(answering);
            assert!(own().run().unwrap() > before);
        };
        contain("cart", "decide", decide).unwrap();
        assert_eq!(own().run(), None);

        assert!(contain::<()>("cart", "decide", || panic!("a fault of the kind")).is_err());
        assert_eq!(own().run(), None);
    }

    #[test]
    fn the_outermost_note_names_the_work() {
        let outer = note(7, "cart/a", "add-item");
        drop(note(NO_COMMAND, "cart.line/a/1", ""));
        let expected = Subject { node: 7, entity: "cart/a".to_owned(), command: "add-item".to_owned() };
        assert_eq!(own().subject(), expected);
        assert!(contain("cart", "decide", || own().run().is_some()).unwrap());

        drop(outer);
        assert!(contain("cart", "decide", || own().run().is_none() && !mark_fault()).unwrap());
    }
}
