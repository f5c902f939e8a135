//! The attempts at one decision. Each has the same inputs, and one more answer than the one before.

use std::sync::Arc;

use bytes::Bytes;

use super::{Ask, Asked, Asking};
use crate::Context;
use crate::ambient::Ambient;
use crate::erased::{Command, Error, Kind, State, Verdict};
use crate::script::{Request, ScriptCommand, ScriptKind};

pub(super) struct Attempts<'a> {
    pub(super) kind: Arc<dyn Kind>,
    pub(super) state: State,
    pub(super) command: &'a Command,
    pub(super) context: Context<'a>,
    pub(super) ambient: Ambient,
    pub(super) answers: Vec<Arc<Asked>>,
    /// The result of the next attempt, if that has run already.
    pub(super) ahead: Option<Result<Verdict, Error>>,
}

impl Attempts<'_> {
    pub(super) fn run(&self) -> Result<Verdict, Error> {
        self.ambient_with(None).around(|| self.kind.decide(&self.state, self.command, &self.context))
    }

    /// If both kinds are scripts, sends the first attempt of this decision to a worker together with the next attempt of the one
    /// that has asked for it. The worker passes on the reply, which saves a round trip.
    pub(super) fn run_ahead_with(&mut self, asker: &mut Attempts<'_>, ask: &Ask) {
        let Some((own, other)) = self.kind.script().zip(asker.kind.script()) else { return };
        let blank = Asked { ask: ask.clone(), json: Bytes::from_static(b"null"), state: None };
        let Some((first, resumed)) = self.request(own, None).zip(asker.request(other, Some(blank))) else { return };
        let (output, resumed_output) = own.run_and_resume(&first, &resumed);
        let verdict = own.verdict(&first, output);
        let resumed_output = resumed_output.filter(|_| matches!(verdict, Ok(Verdict::Accepted(_))));
        asker.ahead = resumed_output.map(|output| other.verdict(&resumed, Ok(output)));
        self.ahead = Some(verdict);
    }

    fn request(&self, script: &ScriptKind, further: Option<Asked>) -> Option<Request> {
        let command = ScriptCommand::of(self.command)?;
        self.ambient_with(further).around(|| script.request(&self.state, command, &self.context)).ok()
    }

    fn ambient_with(&self, further: Option<Asked>) -> Ambient {
        let answers: Vec<_> = self.answers.iter().cloned().chain(further.map(Arc::new)).collect();
        let mut ambient = self.ambient.clone();
        ambient.asking = (!answers.is_empty()).then(|| Box::new(Asking::new(answers)));
        ambient
    }
}
