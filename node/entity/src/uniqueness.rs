//! The claimant's side of [unique values](crate::Unique): the claims and releases that follow from a change of state, and the
//! handling of messages from [`berth-unique`](crate::system::unique). The executor and scenarios share it. Pure.
//!
//! A grant is valid only if the entity has sent no release of the value since the claim. Otherwise another entity may have taken
//! the value in between. Each notice therefore names the version of its claim, and a value in doubt is claimed again.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use berth_types::decimal;
use berth_types::field_path::FieldPath;
use berth_types::ids::Version;
use berth_types::index::{self, Collation, Scalar};
use berth_types::schema::{Schema, TextType};

use super::erased::{self, Kind, State};
use super::extract::{Fields, Paths};
use super::system::unique::{CHECK, UniqueValue};
use super::{Entity, EntityKey, Message, Outcome, Unique, describe};

/// Limit on the claims that a shard remembers.
const WANTED_MAX: usize = 16_384;
/// The version in a claim that no decision has asked for. It precedes all versions of an entity, so its outcome never
/// reaches the kind, and a value that is still wanted is claimed again.
pub(crate) const UNASKED: Version = 0;

/// The hash of a kind, a field and a value, and for a child also of its family. Its hexadecimal form is the id of the value's entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueHash(u128);

/// The unique fields of one kind.
#[derive(Debug)]
pub struct UniqueFields {
    kind: Arc<dyn Kind>,
    /// The field of declaration `n` has the slot `2n`, and the field that it is claimed from has `2n + 1`.
    paths: Paths,
    /// For each declaration, the collation of its field if one value has several spellings.
    collations: Vec<Option<Collation>>,
    declaration: u64,
    /// Set if a field has times. See [`Self::by_spelling`].
    by_spelling: Option<Arc<Self>>,
}

/// A decision that has written events. A state is `None` where the entity does not exist.
#[derive(Clone, Copy, Debug)]
pub struct Transition<'a> {
    pub key: &'a EntityKey,
    pub before: Option<&'a State>,
    pub after: Option<&'a State>,
    /// The entity's version afterwards.
    pub version: Version,
}

/// A message from the entity of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Asks whether the receiver still has the value.
    Check(ValueHash),
    /// The outcome of the claim that the receiver sent at `version`.
    Outcome { value: ValueHash, version: Version, is_granted: bool },
}

/// The handling of a [`Notice`].
#[derive(Debug, PartialEq, Eq)]
pub enum Handling {
    /// The kind's answer command runs.
    Run,
    /// The kind is not asked, and the entity does not change.
    Instead { reply: bool, messages: Vec<Message> },
}

/// The version since which an entity has wanted a value without interruption, as far as one owner has seen. Forgetting is safe,
/// and costs one more claim. Without it, an entity that changes during every round trip would never get its answer.
#[derive(Clone, Debug, Default)]
pub struct WantedSince(BTreeMap<(EntityKey, ValueHash), Version>);

/// The values that a decision begins to want, each with its version, and those that it no longer wants. They enter
/// [`WantedSince`] only if the decision is not refused.
#[derive(Debug, Default)]
pub struct WantedChanges(Vec<(ValueHash, Option<Version>)>);

/// The values of one declaration in one state.
#[derive(Clone, Copy, Default)]
struct Values {
    held: Option<ValueHash>,
    wanted: Option<ValueHash>,
}

impl UniqueFields {
    /// Checks the kind's declarations. `None` if it has none.
    pub(super) fn new(kind: &Arc<dyn Kind>) -> Result<Option<Self>, describe::Error> {
        let (mut paths, mut seen) = (Paths::default(), Vec::new());
        for unique in kind.unique() {
            let refused = |cause| describe::Error::Unique { field: unique.field, cause };
            check_declaration(&**kind, unique).map_err(refused)?;
            for field in [unique.field, unique.claimed_from] {
                if seen.contains(&field) {
                    return Err(refused(format!("the field {field:?} is named twice")));
                }
                paths.add(&FieldPath::literal(field).steps().collect::<Vec<_>>(), seen.len());
                seen.push(field);
            }
        }
        let collation =
            |unique: &Unique| match Schema::new(kind.state_schema()).field(unique.field).ok()?.text_type()? {
                TextType::Decimal { scale } => Some(Collation::Decimal { scale }),
                TextType::Time => Some(Collation::Instant),
                TextType::Plain | TextType::Timestamp => None,
            };
        let with = |collations: Vec<_>, by_spelling| Self {
            kind: kind.clone(),
            paths: paths.clone(),
            declaration: hash_declaration(&**kind, &collations),
            collations,
            by_spelling,
        };
        let collations: Vec<_> = kind.unique().iter().map(collation).collect();
        let without_times: Vec<_> = collations.iter().map(|it| it.filter(|it| *it != Collation::Instant)).collect();
        let by_spelling = (without_times != collations).then(|| Arc::new(with(without_times, None)));
        let fields = with(collations, by_spelling);

        let initial = fields.values(kind.name(), Some(&kind.initial())).unwrap_or_default();
        if let Some((unique, _)) = kind.unique().iter().zip(initial).find(|(_, values)| values.iter().count() > 0) {
            let cause = "the initial state has a value in one of the two fields; make both an Option".to_owned();
            return Err(describe::Error::Unique { field: unique.field, cause });
        }
        Ok((!seen.is_empty()).then_some(fields))
    }

    /// The same fields as release 0.7.0 claims them: each time by its spelling.
    pub fn by_spelling(self: &Arc<Self>) -> &Arc<Self> {
        self.by_spelling.as_ref().unwrap_or(self)
    }

    /// Identifies all that decides which values stored entities have. It is never 0.
    pub fn declaration(&self) -> u64 {
        self.declaration
    }

    /// The values that an entity holds, each with its field.
    pub fn held(&self, key: &EntityKey, state: &State) -> Result<Vec<(&'static str, ValueHash)>, erased::Error> {
        let values = self.kind.unique().iter().zip(self.values(&scope_of(key), Some(state))?);
        Ok(values.filter_map(|(unique, values)| Some((unique.field, values.held?))).collect())
    }

    /// The claims of all values that a stored entity holds or wants. Repeating a claim does no harm.
    pub fn claims(&self, key: &EntityKey, state: Option<&State>) -> Result<Vec<Message>, erased::Error> {
        let values = self.kind.unique().iter().zip(self.values(&scope_of(key), state)?);
        Ok(values.flat_map(|(unique, values)| values.iter().map(move |value| claim(unique, value, UNASKED))).collect())
    }

    /// The claims and releases of a decision. Fails if a value enters a unique field without being granted.
    pub fn messages(
        &self,
        Transition { key, before, after, version }: Transition<'_>,
        is_granted: impl Fn(ValueHash) -> bool,
    ) -> Result<(Vec<Message>, WantedChanges), erased::Error> {
        let (mut messages, mut wanted) = (Vec::new(), Vec::new());
        let scope = scope_of(key);
        let changes = self.values(&scope, before)?.into_iter().zip(self.values(&scope, after)?);
        for (unique, (before, after)) in self.kind.unique().iter().zip(changes) {
            if after.held != before.held && after.held.is_some_and(|value| !is_granted(value)) {
                let Unique { field, claimed_from, answer } = unique;
                let message = format!(
                    "only {answer} may put a value into the unique field {field}, when its claim is accepted; \
                     put it into {claimed_from}"
                );
                return Err(erased::Error::Change { kind: self.kind.name(), message });
            }
            messages
                .extend(before.iter().filter(|value| !after.has(*value)).map(|value| value.send("release", json!({}))));
            if before.wanted == after.wanted {
                continue;
            }
            wanted.extend(before.wanted.map(|value| (value, None)));
            if let Some(value) = after.wanted {
                wanted.push((value, Some(version)));
                messages.push(claim(unique, value, version));
            }
        }
        Ok((messages, WantedChanges(wanted)))
    }

    /// Decides what becomes of a notice to the entity `key`, which has this state and version.
    pub fn handle(
        &self,
        notice: Notice,
        (key, state, current): (&EntityKey, Option<&State>, Version),
        since: &mut WantedSince,
    ) -> Result<Handling, erased::Error> {
        let values = self.values(&scope_of(key), state)?;
        let (value, version) = match notice {
            Notice::Check(value) => {
                let reply = values.iter().any(|values| values.has(value));
                return Ok(Handling::Instead { reply, messages: Vec::new() });
            }
            Notice::Outcome { value, version, .. } => (value, version),
        };
        let Some((unique, _)) = self.kind.unique().iter().zip(values).find(|(_, values)| values.wanted == Some(value))
        else {
            return Ok(Handling::Instead { reply: false, messages: Vec::new() });
        };
        if version >= *since.entry(key, value, current) {
            return Ok(Handling::Run);
        }
        Ok(Handling::Instead { reply: false, messages: vec![claim(unique, value, current)] })
    }

    /// The value with this hash, if the state has it.
    pub(super) fn find(&self, key: &EntityKey, state: &State, value: ValueHash) -> Option<Value> {
        let (unique, values) = self
            .kind
            .unique()
            .iter()
            .zip(self.values(&scope_of(key), Some(state)).ok()?)
            .find(|(_, values)| values.has(value))?;
        let field = if values.held == Some(value) { unique.field } else { unique.claimed_from };
        let json: Value = serde_json::from_slice(&self.kind.state_json(state).ok()?).ok()?;
        FieldPath::literal(field).values(&json).pop().cloned()
    }

    /// The values of each declaration.
    fn values(&self, scope: &str, state: Option<&State>) -> Result<Vec<Values>, erased::Error> {
        let declared = self.kind.unique();
        let Some(state) = state else { return Ok(vec![Values::default(); declared.len()]) };
        // The two last slots have the encodings that count as no value.
        let (null, empty) = (2 * declared.len(), 2 * declared.len() + 1);
        let mut fields = Fields::new(empty + 1);
        fields.set(empty, &Scalar::Text("".into()));
        self.kind.extract(state, &self.paths, &mut fields)?;
        let hash = |unique: &Unique, slot: usize| {
            let respelled = self.collations[slot / 2].and_then(|collation| match collation {
                Collation::Decimal { scale } => shortest_decimal(fields.get(slot), scale),
                Collation::Instant => time_in_utc(fields.get(slot)),
            });
            let encoded = respelled.as_ref().map_or_else(|| fields.get(slot), index::Value::as_bytes);
            (encoded != fields.get(null) && encoded != fields.get(empty))
                .then(|| ValueHash::new(scope, unique.field, encoded))
        };
        let values = |(place, unique)| Values { held: hash(unique, 2 * place), wanted: hash(unique, 2 * place + 1) };
        Ok(declared.iter().enumerate().map(values).collect())
    }
}

/// Shards store the result, and claim all values again if it changes.
fn hash_declaration(kind: &dyn Kind, collations: &[Option<Collation>]) -> u64 {
    let sort = |collation: Option<Collation>| match collation {
        Some(Collation::Instant) => json!("time"),
        other => json!(other.is_some()),
    };
    let fields = kind.unique().iter().zip(collations);
    let fields: Vec<_> = fields.map(|(unique, it)| (unique.field, unique.claimed_from, sort(*it))).collect();
    xxhash_rust::xxh3::xxh3_64(json!([kind.state_version(), fields]).to_string().as_bytes()) | 1
}

/// The one spelling by which a decimal is claimed, such as `12.5`. It is the same at every scale, so claims outlast a change of that.
fn shortest_decimal(encoded: &[u8], scale: u8) -> Option<index::Value> {
    let units = decimal::parse(&index::Value::from_bytes(encoded)?.whole_text()?, scale).ok()?;
    let text = decimal::format(units.into(), scale);
    Some(index::Value::text(if scale == 0 { &text } else { text.trim_end_matches('0').trim_end_matches('.') }))
}

/// The one spelling by which a time is claimed: that of JavaScript's `toISOString`, with more digits if it needs them. So values
/// that were stored in this spelling keep their claims.
fn time_in_utc(encoded: &[u8]) -> Option<index::Value> {
    let collated = Some(Collation::Instant.apply(encoded)).filter(|value| !value.is_cut())?;
    Some(index::Value::text(Collation::Instant.shown(&collated).as_str()?))
}

/// Names the entities among which a value is unique: those of the kind, and for a child only those of its family.
fn scope_of(key: &EntityKey) -> Cow<'_, str> {
    if key.has_parent() { format!("{}/{}", key.kind(), key.root().1).into() } else { key.kind().into() }
}

fn check_declaration(kind: &dyn Kind, &Unique { field, claimed_from, answer }: &Unique) -> Result<(), String> {
    if claimed_from.is_empty() || answer.is_empty() {
        return Err("it needs both claimed_from and answer".to_owned());
    }
    for field in [field, claimed_from] {
        let found = Schema::new(kind.state_schema()).field(field);
        if field.starts_with('@') || found.as_ref().is_ok_and(|found| found.path.is_array()) {
            return Err(format!("{field:?} is not a single field of the state"));
        }
        index::check_field(field).map_err(|error| error.to_string())?;
        found.map_err(|error| error.to_string())?;
    }
    let body = json!({ "outcome": Outcome::Accepted(Value::Null) }).to_string();
    let decoded = kind.decode(answer, body.as_bytes());
    decoded.map_err(|error| format!("its answer {answer:?} must be a command with one field, outcome, but {error}"))?;
    if !kind.is_internal(answer) {
        return Err(format!("its answer {answer:?} must be listed in INTERNAL"));
    }
    Ok(())
}

fn claim(unique: &Unique, value: ValueHash, version: Version) -> Message {
    value.send("claim", json!({ "answer": unique.answer, "version": version }))
}

impl ValueHash {
    /// `encoded` is the value as an index stores it. Stored claims depend on this function, so its results never change.
    fn new(scope: &str, field: &str, encoded: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("berth 2026-12 unique values");
        hasher.update(scope.as_bytes()).update(&[0]).update(field.as_bytes()).update(&[0]).update(encoded);
        let mut bytes = [0; 16];
        hasher.finalize_xof().fill(&mut bytes);
        Self(u128::from_be_bytes(bytes))
    }

    /// The value of the entity with this id.
    pub(super) fn of_id(id: &str) -> Option<Self> {
        u128::from_str_radix(id, 16).ok().map(Self)
    }

    fn send(self, command: &str, body: Value) -> Message {
        Message::new(UniqueValue::KIND, format!("{:032x}", self.0), command, body).unchecked().even_if_deleted()
    }
}

impl Notice {
    /// Reads a message whose sender is `from`, written as `kind/id`. `None` unless that is the entity of a value.
    pub fn read(from: &str, command: &str, body: &str, tag: Option<&str>) -> Option<Self> {
        let value = ValueHash::of_id(from.strip_prefix(UniqueValue::KIND)?.strip_prefix('/')?)?;
        if command == CHECK {
            return Some(Self::Check(value));
        }
        let is_granted = serde_json::from_str::<Value>(body).ok()?["outcome"].get("accepted").is_some();
        Some(Self::Outcome { value, version: tag?.parse().ok()?, is_granted })
    }

    /// True for the outcome of one of [`UniqueFields::claims`].
    pub fn is_unasked(self) -> bool {
        matches!(self, Self::Outcome { version: UNASKED, .. })
    }

    pub fn grants(self, wanted: ValueHash) -> bool {
        matches!(self, Self::Outcome { value, is_granted: true, .. } if value == wanted)
    }
}

impl WantedSince {
    /// Takes in a decision of the entity `key` that is carried out.
    pub fn note(&mut self, key: &EntityKey, changes: WantedChanges) {
        for (value, since) in changes.0 {
            match since {
                Some(version) => *self.entry(key, value, version) = version,
                None => drop(self.0.remove(&(key.clone(), value))),
            }
        }
    }

    /// Must be called when decisions are discarded, and when the shard has had another owner.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    fn entry(&mut self, key: &EntityKey, value: ValueHash, default: Version) -> &mut Version {
        if self.0.len() >= WANTED_MAX {
            self.0.clear();
        }
        self.0.entry((key.clone(), value)).or_insert(default)
    }
}

impl Values {
    /// The distinct values.
    fn iter(self) -> impl Iterator<Item = ValueHash> {
        self.held.into_iter().chain(self.wanted.filter(|_| self.wanted != self.held))
    }

    fn has(self, value: ValueHash) -> bool {
        self.held == Some(value) || self.wanted == Some(value)
    }
}
