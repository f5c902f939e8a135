//! Lets a directed plan bring code of its own, and numbers that the command line can change without a build.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use futures_util::future::BoxFuture;

use crate::client::Client;
use crate::history::Violation;

static KNOBS: OnceLock<BTreeMap<String, u64>> = OnceLock::new();

/// A client with requests and checks of its own. Its error is a broken promise. See [`crate::script`].
pub type Script = Hook<fn(Client) -> BoxFuture<'static, Result<(), Violation>>>;
/// Changes the settings of the node with a number, before each of its starts. See [`crate::configure`].
pub type Configure = Hook<fn(usize, &mut berth_node::config::Config)>;

/// A function that is compared and printed by its name.
#[derive(Clone, Copy)]
pub struct Hook<F> {
    pub name: &'static str,
    pub call: F,
}

/// The [`Script`] of an `async fn(Client) -> Result<(), Violation>`.
#[macro_export]
macro_rules! script {
    ($name:path) => {
        $crate::plan::Script { name: stringify!($name), call: |client| Box::pin($name(client)) }
    };
}

/// The [`Configure`] of a `fn(usize, &mut Config)`.
#[macro_export]
macro_rules! configure {
    ($name:path) => {
        $crate::plan::Configure { name: stringify!($name), call: $name }
    };
}

/// `default`, unless the command line has `--set name=number`.
pub fn knob(name: &str, default: u64) -> u64 {
    KNOBS.get().and_then(|knobs| knobs.get(name)).copied().unwrap_or(default)
}

/// Sets the knobs of this process. Only the first call has an effect.
pub fn set_knobs(knobs: BTreeMap<String, u64>) {
    KNOBS.get_or_init(|| knobs);
}

impl<F> PartialEq for Hook<F> {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl<F> fmt::Debug for Hook<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
