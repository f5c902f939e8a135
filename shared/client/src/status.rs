//! Tells a reader's callback whether the reader delivers. It decides nothing about retries.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::error::Error;
use crate::problem::Code;

/// Says whether a live history, a live query or a reader of the feed delivers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Status {
    Connected,
    /// Nothing arrives, for this reason. The reader tries again, unless `next` returns the error.
    Interrupted(Error),
}

/// One source of a reader's status.
#[derive(Clone)]
pub(crate) struct Observer {
    listener: Arc<Mutex<Listener>>,
    /// Identifies this source and its clones.
    source: Arc<()>,
}

struct Listener {
    callback: Box<dyn FnMut(&Status) + Send>,
    /// The sources whose last attempt has failed, at most once each.
    failing: Vec<Weak<()>>,
    told: Told,
}

#[derive(PartialEq, Eq)]
enum Told {
    Nothing,
    Connected,
    Interrupted(Option<Code>),
}

impl Observer {
    pub(crate) fn new(callback: impl FnMut(&Status) + Send + 'static) -> Self {
        let listener = Listener { callback: Box::new(callback), failing: Vec::new(), told: Told::Nothing };
        Self { listener: Arc::new(Mutex::new(listener)), source: Arc::new(()) }
    }

    /// Another source for the same callback, as for a partition. The reader is connected while no source fails.
    pub(crate) fn fork(&self) -> Self {
        Self { listener: self.listener.clone(), source: Arc::new(()) }
    }

    /// Calls the callback if the status or the code of its cause has changed.
    pub(crate) fn report(&self, status: &Status) {
        let (mut listener, source) = (self.listener.lock(), Arc::downgrade(&self.source));
        listener.failing.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&source));
        let told = match status {
            Status::Connected if listener.failing.is_empty() => Told::Connected,
            Status::Connected => return,
            Status::Interrupted(cause) => {
                listener.failing.push(source);
                Told::Interrupted(cause.code().cloned())
            }
        };
        if listener.told != told {
            listener.told = told;
            (listener.callback)(status);
        }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}
