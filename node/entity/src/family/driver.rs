//! Decides a command together with the commands that it runs on relatives. It works on copies, so the caller may discard the
//! result. A script waits while the command that it asks for is decided. The attempt of a kind in Rust has ended by then.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use berth_types::event::{EventBody, is_tombstone};
use berth_types::ids::Version;
use berth_types::key;

use super::attempts::Attempts;
use super::life::drop_idle_tombstone;
use super::{
    ASKS_MAX, Ask, Asked, DOES_MORE_DETAIL, Deciding, ENTITIES_MAX, Group, Halt, LastState, Life, Member,
    NO_PARENT_DETAIL, NOT_FOUND, OnLastState, Question, Relative, Run, RunStep, may_erase, only_erases, retired,
    settle, state_to_erase,
};
use crate::access::RETIRED;
use crate::ambient::{Ambient, random_value};
use crate::erased::{
    Accepted, Command, CommandError, DETAIL_BYTES_MAX, EVENT_BYTES_MAX, EVENTS_MAX, Error, Kind, MESSAGES_MAX,
    Rejected, State, Verdict, check_size, content_bytes,
};
use crate::json::shorten;
use crate::script::{Cause, Failure, Host, Migrate, shown_slice};
use crate::{Context, EntityKey, Registry, Timestamp, call};

/// The answer to `read` if there is no such relative.
const ABSENT: (Bytes, Option<State>) = (Bytes::from_static(b"null"), None);

/// Decides a command with all that it runs and reads. `relatives` is called once for each other entity, and returns `None` for one
/// that is not in memory.
pub fn decide(deciding: Deciding<'_>, relatives: &mut dyn FnMut(&EntityKey) -> Option<Member>) -> Result<Group, Halt> {
    decide_observed(deciding, &mut |_| {}, relatives)
}

/// Like [`decide`], and tells `observer` of each `run`.
pub fn decide_observed(
    deciding: Deciding<'_>,
    observer: &mut dyn FnMut(RunStep<'_>),
    relatives: &mut dyn FnMut(&EntityKey) -> Option<Member>,
) -> Result<Group, Halt> {
    let Deciding { registry, kind, own, command, context, ambient, first, may_block } = deciding;
    let mut driver = Driver {
        registry,
        relatives,
        observer,
        now: context.now,
        seed: ambient.seed(),
        may_block,
        entries: vec![Entry::new(context.key.clone(), kind.clone(), own)],
        asks: 0,
        spent_before: Host::spent(),
    };
    let attempts = driver.begin(0, context.key, (command, context.principal), ambient);
    let (verdict, refuser) = match driver.decide_own(attempts, first) {
        Ok(accepted) => (Verdict::Accepted(accepted), None),
        Err(End::Rejected(rejected, refuser)) => (Verdict::Rejected(rejected), refuser),
        Err(End::Halt(halt)) => return Err(halt),
    };
    let is_accepted = matches!(verdict, Verdict::Accepted(_));
    let has_asked = driver.asks > 0;
    let relatives = driver.entries.into_iter().skip(1).map(|entry| entry.into_relative(is_accepted));
    Ok(Group { verdict, refuser, has_asked, relatives: relatives.collect::<Result<_, _>>().map_err(Halt::Failed)? })
}

struct Driver<'a> {
    registry: &'a Registry,
    relatives: &'a mut dyn FnMut(&EntityKey) -> Option<Member>,
    observer: &'a mut dyn FnMut(RunStep<'_>),
    now: Timestamp,
    seed: u128,
    may_block: bool,
    /// The first one is the command's own entity. An entry's ancestors have entries too.
    entries: Vec<Entry>,
    asks: usize,
    spent_before: Duration,
}

/// An entity that the command has touched.
struct Entry {
    key: EntityKey,
    kind: Arc<dyn Kind>,
    before: Member,
    /// The merged decisions so far. It has events.
    changes: Option<Accepted>,
    /// True while one of its commands waits for a call.
    is_deciding: bool,
}

/// The end of the whole command.
enum End {
    /// With the entity whose `decide` has rejected it, if one has.
    Rejected(Rejected, Option<EntityKey>),
    Halt(Halt),
}

impl Driver<'_> {
    fn decide_own(&mut self, attempts: Attempts<'_>, first: Option<Box<Question>>) -> Result<Accepted, End> {
        if let Some(parent) = self.entries[0].key.parent() {
            self.place_of(parent)?;
        }
        self.check_ancestors(0)?;
        let accepted = self.complete(0, attempts, first)?;
        self.check_totals(&accepted)?;
        // An entity whose decision was running counted as existing. It may have ended without creating itself.
        let is_written = |(place, entry): (usize, &Entry)| match place {
            0 => !accepted.events.is_empty(),
            // An erasure needs no parent.
            _ => entry.changes.is_some() && !(entry.life() == Life::Sweeping && entry.before.version > 0),
        };
        let all = || self.entries.iter().enumerate();
        for (_, absent) in all().filter(|it| it.1.before.life != Life::Exists && !is_written(*it)) {
            if all().any(|it| is_written(it) && absent.is_ancestor_of(&it.1.key)) {
                return Err(End::rejected(NOT_FOUND, NO_PARENT_DETAIL.to_owned()));
            }
        }
        Ok(accepted)
    }

    /// Begins a decision on the entity as it is now.
    fn begin<'a>(
        &mut self,
        place: usize,
        key: &'a EntityKey,
        (command, principal): (&'a Command, &'a str),
        ambient: Ambient,
    ) -> Attempts<'a> {
        let entry = &mut self.entries[place];
        entry.is_deciding = true;
        let context = Context { now: self.now, key, version: entry.version(), principal };
        let (kind, state) = (entry.kind.clone(), entry.state());
        Attempts { kind, state, command, context, ambient, answers: Vec::new() }
    }

    /// Answers the calls of a decision until it ends. `first` is its first call, if it has begun already.
    fn complete(
        &mut self,
        place: usize,
        mut attempts: Attempts<'_>,
        first: Option<Box<Question>>,
    ) -> Result<Accepted, End> {
        if first.is_none() {
            self.check_script(&*attempts.kind)?;
        }
        let mut decided = first.map_or_else(|| attempts.run(), |question| Err(Error::Asks(question)));
        loop {
            match decided {
                Ok(Verdict::Accepted(mut accepted)) => {
                    drop_idle_tombstone(self.entries[place].life(), &mut accepted);
                    self.entries[place].is_deciding = false;
                    return Ok(accepted);
                }
                Ok(Verdict::Rejected(rejected)) => {
                    return Err(End::Rejected(rejected, Some(attempts.context.key.clone())));
                }
                Err(Error::Asks(question)) => {
                    let Question { ask, waiting } = *question;
                    let (json, state) = self.answer(&attempts, &ask)?;
                    self.check_script(&*attempts.kind)?;
                    decided = attempts.go_on(waiting, Asked { ask, json, state });
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn answer(&mut self, asker: &Attempts<'_>, ask: &Ask) -> Result<(Bytes, Option<State>), End> {
        let (from, kind) = (asker.context.key, asker.kind.name());
        self.asks += 1;
        check_size(kind, "the calls of run and read", self.asks, ASKS_MAX)?;
        self.check_kind(from, &ask.kind).map_err(|message| mistake(kind, message))?;
        let place = match address(from, ask) {
            Ok(key) => self.place_of(key)?,
            // The id often comes from a client, and `read` and `if_exists` are the ways to check it.
            Err(_) if ask.run.is_none() => return Ok(ABSENT),
            Err(_) if ask.run.as_ref().is_some_and(|run| run.if_exists) => return Err(End::absent(&ask.kind)),
            Err(message) => return Err(mistake(kind, message)),
        };
        match &ask.run {
            Some(run) => {
                (self.observer)(RunStep::Began { kind: &ask.kind, command: &run.command });
                let reply = self.run(asker, place, run);
                (self.observer)(reply.as_ref().map_or_else(End::step, |_| RunStep::Accepted));
                Ok((reply?, None))
            }
            None => self.read(place),
        }
    }

    fn check_kind(&self, from: &EntityKey, kind: &str) -> Result<(), String> {
        match self.registry.get(kind) {
            None => Err(format!("there is no kind {kind:?}")),
            Some(_) if key::root_kind(kind) == from.root().0 => Ok(()),
            Some(_) => Err(format!("the kind {kind} belongs to another family; send it a message instead")),
        }
    }

    /// Returns the reply.
    fn run(&mut self, asker: &Attempts<'_>, place: usize, run: &Run) -> Result<Bytes, End> {
        let Run { command: name, body, if_exists } = run;
        let kind = self.entries[place].kind.clone();
        let (sender, receiver) = (asker.kind.name(), kind.name());
        if self.entries[place].is_deciding {
            let message = format!("the command {name:?} would run on a {receiver} that is still deciding, in a cycle");
            return Err(mistake(sender, message));
        }
        let invalid = |detail: String| {
            End::rejected(
                "invalid-message",
                format!("the command would run {name} on the kind {receiver}, but {detail}"),
            )
        };
        let command = kind.decode(name, body.as_bytes()).map_err(|error| match error {
            CommandError::Unknown(detail) => mistake(sender, format!("it runs {name:?}, but {detail}")),
            CommandError::Invalid { detail, .. } => invalid(detail),
            CommandError::Failed(error) => error.into(),
        })?;
        // The decision's own random values count from zero, so these seeds are none of them.
        let ambient = Ambient::new(random_value(self.seed, u64::MAX - self.asks as u64));
        let (key, principal) = (self.entries[place].key.clone(), format!("entity:{}", asker.context.key));
        match self.admit(place, *if_exists) {
            Err(End::Rejected(refusal, by)) if !*if_exists && may_erase(&*kind, &command) => {
                return match self.decide_on_last_state(place, (&command, &principal), ambient)? {
                    OnLastState::Erases(erasure) => {
                        let reply = erasure.reply.clone();
                        self.entries[place].add(erasure);
                        Ok(reply)
                    }
                    OnLastState::DoesMore => Err(End::rejected(refusal.reason, DOES_MORE_DETAIL.to_owned())),
                    OnLastState::Refused => Err(End::Rejected(refusal, by)),
                };
            }
            admitted => admitted?,
        }
        if let Some(migration) = self.migration(place)? {
            self.entries[place].add(migration);
        }
        let attempts = self.begin(place, &key, (&command, &principal), ambient);
        let accepted = match self.complete(place, attempts, None) {
            Err(End::Halt(Halt::Failed(Error::Invalid { detail, .. }))) => return Err(invalid(detail)),
            decided => decided?,
        };
        let reply = accepted.reply.clone();
        self.entries[place].add(accepted);
        Ok(reply)
    }

    /// Checks that an entity takes commands now.
    fn admit(&self, place: usize, if_exists: bool) -> Result<(), End> {
        self.check_ancestors(place)?;
        let entry = &self.entries[place];
        match entry.life() {
            Life::Exists => Ok(()),
            _ if if_exists => Err(End::absent(entry.kind.name())),
            // Waiting would not help, because each attempt would erase it again.
            Life::Sweeping if entry.changes.is_some() => Err(End::rejected(
                RETIRED,
                "the command has erased the entity, so it cannot use that id again".to_owned(),
            )),
            Life::Sweeping => Err(End::Halt(Halt::Sweeping)),
            life => retired(self.registry, &*entry.kind, life).map_or(Ok(()), |it| Err(End::Rejected(it, None))),
        }
    }

    /// Decides an erasing command of a deleted entity.
    fn decide_on_last_state(
        &mut self,
        place: usize,
        (command, principal): (&Command, &str),
        ambient: Ambient,
    ) -> Result<OnLastState, End> {
        let entry = &self.entries[place];
        let ancestors = self.entries.iter().filter(|other| other.is_ancestor_of(&entry.key)).map(Entry::life);
        let member =
            Member { version: entry.version(), life: entry.life(), state: entry.state(), last: entry.last_state() };
        let Some(state) = state_to_erase(&*entry.kind, &entry.key, member, ancestors).map_err(End::Halt)? else {
            return Ok(OnLastState::Refused);
        };
        self.check_script(&*entry.kind)?;
        let context = Context { now: self.now, key: &entry.key, version: entry.version(), principal };
        Ok(only_erases(ambient.around(|| entry.kind.decide(&state, command, &context)))?)
    }

    fn read(&self, place: usize) -> Result<(Bytes, Option<State>), End> {
        let entry = &self.entries[place];
        if entry.life() != Life::Exists || self.check_ancestors(place).is_err() {
            return Ok(ABSENT);
        }
        let state = self.migration(place)?.map_or_else(|| entry.state(), |migration| migration.state);
        let json = match entry.kind.script() {
            Some(script) => script.json_with_defaults(&state)?,
            None => entry.kind.state_json(&state)?,
        };
        Ok((json, Some(state)))
    }

    /// The decision that converts a script's state of an earlier version.
    fn migration(&self, place: usize) -> Result<Option<Accepted>, End> {
        let (entry, state) = (&self.entries[place], self.entries[place].state());
        let Some(script) = entry.kind.script().filter(|script| script.is_outdated(&state)) else { return Ok(None) };
        if script.definition().migrate == Migrate::Replay {
            return Err(End::Halt(Halt::Outdated(entry.key.clone())));
        }
        self.check_script(script)?;
        script.migrate(&state).map(Some).map_err(|error| End::Halt(Halt::Unmigrated(error)))
    }

    /// Finds or adds the entries of an entity and its ancestors.
    fn place_of(&mut self, key: EntityKey) -> Result<usize, End> {
        if let Some(place) = self.entries.iter().position(|entry| entry.key == key) {
            return Ok(place);
        }
        if let Some(parent) = key.parent() {
            self.place_of(parent)?;
        }
        let own = self.entries[0].kind.name();
        check_size(own, "the entities of a command", self.entries.len() + 1, ENTITIES_MAX)?;
        let kind = self.registry.get(key.kind());
        let kind = kind.ok_or_else(|| mistake(own, format!("there is no kind {:?}", key.kind())))?.clone();
        let member = (self.relatives)(&key).ok_or_else(|| End::Halt(Halt::Missing(key.clone())))?;
        self.entries.push(Entry::new(key, kind, member));
        Ok(self.entries.len() - 1)
    }

    /// An ancestor that is deciding may be about to create itself.
    fn check_ancestors(&self, place: usize) -> Result<(), End> {
        let mut ancestors = self.entries.iter().filter(|entry| entry.is_ancestor_of(&self.entries[place].key));
        if ancestors.all(|entry| entry.life() == Life::Exists || entry.is_deciding) {
            return Ok(());
        }
        Err(End::rejected(NOT_FOUND, NO_PARENT_DETAIL.to_owned()))
    }

    /// No further script starts once those of the command have used up its time.
    fn check_script(&self, kind: &dyn Kind) -> Result<(), End> {
        let Some(script) = kind.script() else { return Ok(()) };
        if !self.may_block {
            return Err(End::Halt(Halt::Blocks));
        }
        let spent = Host::spent().saturating_sub(self.spent_before);
        if script.host().is_some_and(|host| spent > host.options().time_max) {
            let message = "the scripts of the command and of those that it runs took longer than scripts.time_max";
            let failure = Box::new(Failure::new(Cause::Time, message));
            return Err(Error::Script { kind: self.entries[0].kind.name(), failure }.into());
        }
        Ok(())
    }

    /// The limits of one decision hold for all of them together, because they are replicated as one.
    fn check_totals(&self, own: &Accepted) -> Result<(), Error> {
        let kind = self.entries[0].kind.name();
        let all = || self.entries.iter().filter_map(|entry| entry.changes.as_ref()).chain([own]);
        let events = || all().flat_map(|accepted| &accepted.events);
        let data_bytes: usize = events().map(|event| shown_slice(&event.data).len()).sum();
        let delta_bytes = events().map(|event| event.data.len()).sum::<usize>() - data_bytes;
        let sent = all().map(|accepted| accepted.messages.len() + accepted.calls.len()).sum();
        let messages = all().flat_map(|accepted| &accepted.messages).map(content_bytes);
        let sent_bytes = messages.chain(all().flat_map(|accepted| &accepted.calls).map(call::bytes_of)).sum();
        check_size(kind, "the events", events().count(), EVENTS_MAX)?;
        check_size(kind, "the event data", data_bytes, EVENT_BYTES_MAX)?;
        check_size(kind, "the changes of the states", delta_bytes, EVENT_BYTES_MAX)?;
        check_size(kind, "the messages and calls", sent, MESSAGES_MAX)?;
        check_size(kind, "the bodies of the messages and calls", sent_bytes, EVENT_BYTES_MAX)
    }
}

impl Entry {
    fn new(key: EntityKey, kind: Arc<dyn Kind>, before: Member) -> Self {
        Self { key, kind, before, changes: None, is_deciding: false }
    }

    fn is_ancestor_of(&self, other: &EntityKey) -> bool {
        key::is_ancestor_kind(self.key.kind(), other.kind())
            && other.id().strip_prefix(self.key.id()).is_some_and(|rest| rest.starts_with('/'))
    }

    fn life(&self) -> Life {
        match self.changes.as_ref().and_then(|changes| changes.events.last()) {
            None => self.before.life,
            Some(last) if last.is_erasure() => Life::Sweeping,
            Some(last) if is_tombstone(&last.event_type) => Life::Deleted,
            Some(_) => Life::Exists,
        }
    }

    fn version(&self) -> Version {
        self.before.version + self.changes.as_ref().map_or(0, |changes| changes.events.len() as Version)
    }

    fn state(&self) -> State {
        match &self.changes {
            Some(changes) => changes.state.clone(),
            None if self.before.life == Life::Exists => self.before.state.clone(),
            None => self.kind.initial(),
        }
    }

    /// The state before the tombstone, which this command may have decided itself.
    fn last_state(&self) -> LastState {
        let Some((_, events)) = self.changes.as_ref().and_then(|changes| changes.events.split_last()) else {
            return self.before.last.clone();
        };
        let first = if self.before.life == Life::Exists { self.before.state.clone() } else { self.kind.initial() };
        let folded = events.iter().try_fold(first, |state, event| self.kind.evolve(state, event));
        folded.map_or(LastState::Lost, LastState::Known)
    }

    fn add(&mut self, next: Accepted) {
        if next.events.is_empty() {
            return;
        }
        let Some(changes) = &mut self.changes else {
            self.changes = Some(next);
            return;
        };
        if next.events.last().is_some_and(EventBody::is_erasure) {
            changes.events.clear();
        }
        changes.events.extend(next.events);
        changes.messages.extend(next.messages);
        changes.calls.extend(next.calls);
        (changes.state, changes.reply) = (next.state, next.reply);
    }

    fn into_relative(self, is_accepted: bool) -> Result<Relative, Error> {
        let Self { key, kind, before, changes, .. } = self;
        let mut accepted = changes.filter(|_| is_accepted);
        // Each of the merged decisions had something to delete, if it deleted.
        let json = accepted.as_mut().map(|accepted| settle(&*kind, Life::Exists, accepted, None)).transpose()?;
        Ok(Relative { key, kind, before, accepted, json })
    }
}

impl End {
    fn step(&self) -> RunStep<'_> {
        match self {
            Self::Rejected(rejected, _) => RunStep::Rejected { reason: rejected.reason },
            Self::Halt(Halt::Failed(_) | Halt::Unmigrated(_)) => RunStep::Failed,
            Self::Halt(_) => RunStep::Interrupted,
        }
    }

    fn absent(kind: &str) -> Self {
        Self::rejected(NOT_FOUND, format!("the command needs a {kind} that does not exist"))
    }

    fn rejected(reason: &'static str, detail: String) -> Self {
        Self::Rejected(Rejected { reason, detail: shorten(detail, DETAIL_BYTES_MAX) }, None)
    }
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        Self::Halt(Halt::Failed(error))
    }
}

/// The errors quote no id, because a node logs them.
fn address(from: &EntityKey, Ask { kind, id, .. }: &Ask) -> Result<EntityKey, String> {
    if from.root().1.contains('/') && kind.contains('.') {
        return Err("this entity's id has a slash, so it can have no children".to_owned());
    }
    let key = EntityKey::new(kind, id).map_err(|error| format!("the id for the kind {kind} is invalid: {error}"))?;
    if !key.is_relative_of(from) {
        return Err(format!("the id for the kind {kind} belongs to another family; send a message instead"));
    }
    Ok(key)
}

fn mistake(kind: &'static str, message: String) -> End {
    Error::Family { kind, message: shorten(message, DETAIL_BYTES_MAX) }.into()
}
