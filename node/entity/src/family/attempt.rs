//! The inputs of one entity's decision within a command.

use std::sync::Arc;

use crate::Context;
use crate::ambient::Ambient;
use crate::erased::{Command, Error, Kind, State, Verdict};

pub(super) struct Attempt<'a> {
    pub(super) kind: Arc<dyn Kind>,
    pub(super) state: State,
    pub(super) command: &'a Command,
    pub(super) context: Context<'a>,
    pub(super) ambient: Ambient,
    /// True if a script waits for the bare reply.
    pub(super) is_awaited: bool,
}

impl Attempt<'_> {
    pub(super) fn run(&self) -> Result<Verdict, Error> {
        self.ambient.clone().around(|| match self.kind.script().filter(|_| self.is_awaited) {
            Some(script) => script.decide_awaited(&self.state, self.command, &self.context),
            None => self.kind.decide(&self.state, self.command, &self.context),
        })
    }
}
