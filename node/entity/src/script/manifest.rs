//! The manifest: all that replicas need to know about script kinds, as data. The node that accepts a deployment computes it once.
//! Its JSON is stored, so its members never change their meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use berth_types::schema::Schema;

use super::evolution::{self, Inherited, Lineage};
use super::sameness::{Stamp, hash_of_sources};
use super::{
    Change, Code, Deployment, Failure, FormerVersions, Host, Modules, Origins, Place, RUNTIME, Terms, changes,
    interned, libraries, short_hash,
};
use crate::access::{Earlier, Names, ancestor_field, shown_path};
use crate::{Allow, Registry, Retention, Start, Unique, Who, violations};

/// Limit on the kinds of a deployment.
const KINDS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub kinds: BTreeMap<String, Definition>,
    /// The example kinds of the stock programs that stay, because they have entities. [`Self::compute`] leaves it empty.
    #[serde(default)]
    pub examples: BTreeSet<String>,
    /// The rules under which the code runs. Release 0.2.0 wrote none, which is 0. With 2, keys keep their order, commands are
    /// checked for `format`, and the arguments of methods such as `toLocaleString` work or throw. Scripts then also have the
    /// globals of browsers, and may use the schemas of libraries. With 3, they sort and parse dates as Node.js does, and production
    /// makes the same checks as tests.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub runtime: u32,
}

/// One kind. Most members are as the script wrote them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Definition {
    pub state_version: u32,
    /// A removed kind has no code any more. Its entities can be read, deleted and erased, but not by end users.
    pub is_removed: bool,
    /// True if the kind is removed, and had the function `deletable` until then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub had_guard: bool,
    /// Likewise for access rules.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) had_rules: bool,
    pub migrate: Migrate,
    /// True if shards make the timers of all entities follow this code. It is set for a kind that was deployed before, and has or has
    /// ever had `due`. Deployments before cluster version 20 lack it, so an upgrade of Berth changes no timer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renews_timers: bool,
    /// True if its deployment is [strict](super::STRICT_MODULE). Only nodes of 0.7.0 read it, to refuse ambiguous bounds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_strict: bool,
    /// The place of the call of `kind`.
    pub place: Option<Place>,
    /// The places of the kind's functions, by names such as `due` and `decide.hold`.
    pub(super) functions: BTreeMap<String, Option<Place>>,
    pub(super) state: Value,
    pub(super) initial: Value,
    /// The same, with its keys in the script's order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) initial_json: Option<String>,
    pub(super) commands: Map<String, Value>,
    pub(super) internal: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) erasing: Vec<String>,
    pub(super) events: Map<String, Value>,
    pub(super) reply: Value,
    pub(super) rejections: Option<Vec<String>>,
    pub(super) retention: Option<Kept>,
    /// In milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) forget_after: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rollups: Vec<berth_types::rollup::Definition>,
    pub(super) indexes: Vec<Indexed>,
    pub(super) unique: Vec<UniqueField>,
    pub(super) start: Vec<Started>,
    pub(super) endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ordered_endpoints: Vec<String>,
    /// In milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silence: Option<u64>,
    pub(super) access: Vec<Rule>,
    pub(super) shown_state: Vec<String>,
    pub(super) shown_events: Vec<String>,
    /// `None` if the kind does not say, which hides the past. Release 0.7.0 shows it then, so a `false` must be stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shown_past: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) presence: Option<Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(super) broadcasts: Map<String, Value>,
    /// The names that the last deployment of each earlier state version has shown. An entry holds up to the next one. Versions
    /// before the first entry show nothing.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) shown_earlier: BTreeMap<u32, Names>,
    /// Likewise for the additions of the rules for reading. Versions before the first entry have none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) added_earlier: BTreeMap<u32, Vec<(Callers, Names)>>,
    #[serde(skip_serializing_if = "FormerVersions::is_empty")]
    pub former_versions: FormerVersions,
    /// A hash of the source of the function `migrate`. Release 0.2.0 wrote none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) migrate_hash: Option<String>,
    #[serde(skip_serializing_if = "Lineage::is_empty")]
    pub(super) lineage: Lineage,
    /// A hash of the kind's files, and of all that they import.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sources_hash: Option<String>,
    /// The deployment that has last changed the kind's code, unless it is this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged_since: Option<Stamp>,
    /// The indexed fields that migrations have left as they were, each with the earliest state version that has its values.
    /// Deployments before cluster version 24 have none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) kept_fields: BTreeMap<String, u32>,
}

/// How a state of an earlier version is converted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Migrate {
    #[default]
    None,
    Function,
    /// The entity's history is folded again.
    Replay,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kept {
    /// In milliseconds.
    For(u64),
    Last(u64),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Indexed {
    /// Release 0.3.0 takes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    on: Vec<String>,
    #[serde(default)]
    with: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct UniqueField {
    field: String,
    claimed_from: String,
    answer: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Started {
    id: String,
    command: String,
    body: Option<Value>,
    /// The same, with its keys in the script's order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body_json: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub(super) enum Rule {
    Run {
        commands: Vec<String>,
        who: Callers,
    },
    Read {
        who: Callers,
        /// The rule's additions to `shown_state` and `shown_events`, as the script has spelled them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shows: Option<Names>,
    },
    Delete {
        who: Callers,
    },
    Signal {
        who: Callers,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Callers {
    Anyone,
    New,
    Id,
    In(String),
    Claim(String, String),
    ClaimIn(String, String),
    All(Vec<Callers>),
}

impl Manifest {
    /// Evaluates the modules, and checks their kinds against the program's own and those of the previous deployment. A kind of
    /// `previous` that the modules lack must be in `remove`. Blocks.
    pub fn compute(
        host: &Arc<Host>,
        modules: &Modules,
        rust: &Registry,
        previous: Option<&Self>,
        remove: &[String],
    ) -> Result<Self, Failure> {
        let terms = Terms { remove: remove.to_vec(), ..Terms::default() };
        Self::follow(host, modules, rust, previous, &terms).map(|(manifest, _)| manifest)
    }

    /// Like [`Self::compute`], with all that is known about the cluster. Also returns what changes for each kind, except for the
    /// [commands that go away](Self::lost_commands).
    pub fn follow(
        host: &Arc<Host>,
        modules: &Modules,
        rust: &Registry,
        previous: Option<&Self>,
        terms: &Terms,
    ) -> Result<(Self, Vec<Change>), Failure> {
        check_size(modules.iter().map(|(path, source)| path.len() + source.len()).sum())?;
        let mut manifest = Self::describe(host, modules, terms)?;
        manifest.keep_removed(previous, terms)?;
        let (mut all, mut inherited) = (Vec::new(), BTreeMap::<String, Inherited>::new());
        for (kind, path) in previous.into_iter().flat_map(Self::inherited_fields) {
            inherited.entry(kind.to_owned()).or_default().before.push(path.to_owned());
        }
        for (kind, path) in manifest.inherited_fields() {
            inherited.entry(kind.to_owned()).or_default().after.push(path.to_owned());
        }
        for (name, after) in &mut manifest.kinds {
            let before = previous.and_then(|previous| previous.kinds.get(name));
            all.extend(changes::between(name, before, after, terms)?);
            let Some(before) = before else { continue };
            let followed = evolution::follow(name, before, after, &inherited.remove(name).unwrap_or_default(), terms);
            let refused = |cause| Failure::invalid(format!("the kind {name} {cause}")).at(after.place.clone());
            all.extend(followed.map_err(refused)?);
            after.shown_earlier = before.shown_below(after.state_version);
            after.added_earlier = before.added_below(after.state_version);
            after.former_versions = FormerVersions::after(before, after.state_version);
            if after.state_version == before.state_version {
                after.kept_fields.clone_from(&before.kept_fields);
            }
            after.renews_timers = before.has_had_due() || after.has_due();
            // This lets the timers of a removed kind be dropped.
            after.renews_timers |= after.is_removed && before.has_expiry();
        }
        if manifest.kinds.len() > KINDS_MAX {
            return Err(Failure::invalid(format!("a deployment may have at most {KINDS_MAX} kinds")));
        }
        let deployment = Deployment { number: 0, time_micros: 0, modules: modules.clone(), manifest };
        deployment.check_size().map_err(Failure::invalid)?;
        let (code, mut registry) = (Arc::new(Code::new(Modules::new(), terms.runtime())), rust.clone());
        for (name, definition) in &deployment.manifest.kinds {
            let refused = |message| Failure::invalid(message).at(definition.place.clone());
            if name.starts_with("berth-") {
                return Err(refused(format!("the name of the kind {name} starts with 'berth-', which is reserved")));
            }
            if rust.get(name).is_some() {
                return Err(refused(format!(
                    "the program has a kind in Rust that is named {name}; choose another name"
                )));
            }
            let added = registry.add_script(name, definition, &code, &Arc::default(), None);
            registry = added.map_err(|error| refused(in_script_terms(&error.to_string())))?;
        }
        for (name, definition) in &deployment.manifest.kinds {
            let refused = |message: String| Failure::invalid(in_script_terms(&message)).at(definition.place.clone());
            registry.check_family(name).map_err(|error| refused(error.to_string()))?;
        }
        Ok((deployment.manifest, all))
    }

    /// The kind and the path of each field of an ancestor that a rule names.
    fn inherited_fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.kinds.iter().flat_map(|(kind, definition)| {
            let fields = definition.access.iter().flat_map(|rule| rule.callers().fields());
            fields.filter_map(move |field| ancestor_field(kind, field))
        })
    }

    /// The manifest as release 0.2.0 has stored it, for the tests of such deployments.
    #[doc(hidden)]
    #[must_use]
    pub fn with_first_runtime(mut self) -> Self {
        for definition in self.kinds.values_mut() {
            (definition.initial_json, definition.migrate_hash, definition.sources_hash) = (None, None, None);
            definition.start.iter_mut().for_each(|started| started.body_json = None);
        }
        Self { runtime: 0, ..self }
    }

    fn describe(host: &Host, modules: &Modules, terms: &Terms) -> Result<Self, Failure> {
        let runtime = terms.runtime();
        let described = host.engine.describe(&Code::new(modules.clone(), runtime))?;
        let mut manifest = Self { runtime, ..Self::read(&described, modules)? };
        for definition in manifest.kinds.values_mut() {
            definition.is_strict = modules.contains_key(super::STRICT_MODULE);
        }
        Ok(manifest)
    }

    fn read(described: &str, modules: &Modules) -> Result<Self, Failure> {
        let unreadable = |error| Failure::invalid(format!("the kinds cannot be described as JSON: {error}"));
        let contents = Origins::files_of(modules);
        let mut kinds = BTreeMap::new();
        for (name, json) in serde_json::from_str::<Vec<(String, Value)>>(described).map_err(unreadable)? {
            let place = serde_json::from_value::<Place>(json["place"].clone()).ok();
            let words = json["migrateSource"].as_str().map(|source| source.split_whitespace().collect::<String>());
            let migrate_hash = words.map(|source| short_hash(source.as_bytes()));
            let files = serde_json::from_value::<BTreeSet<String>>(json["sources"].clone()).ok();
            let sources_hash = Some(hash_of_sources(modules, &contents, files.as_ref()));
            let definition =
                serde_path_to_error::deserialize(json).map(|read| Definition { migrate_hash, sources_hash, ..read });
            let refused = |cause| Failure::invalid(format!("the kind {name} {cause}")).at(place.clone());
            let definition = definition.map_err(|error| refused(format!("has an invalid {error}")))?;
            if kinds.insert(name.clone(), definition).is_some() {
                return Err(refused("is defined twice".to_owned()));
            }
        }
        Ok(Self { kinds, examples: BTreeSet::new(), runtime: RUNTIME })
    }

    /// Adds the kinds of `previous` that the modules lack, as removed ones.
    fn keep_removed(&mut self, previous: Option<&Self>, terms: &Terms) -> Result<(), Failure> {
        for name in &terms.remove {
            if let Some(defined) = self.kinds.get(name) {
                let message = format!("the kind {name} is to be removed, but the files still define it");
                return Err(Failure::invalid(message).at(defined.place.clone()));
            }
            // A file of `deploy --out` must also work for a new cluster, and again after that.
            if !terms.is_rollback && previous.is_some_and(|previous| !previous.kinds.contains_key(name)) {
                return Err(Failure::invalid(format!("the kind {name} is to be removed, but it is not deployed")));
            }
        }
        for (name, before) in previous.iter().flat_map(|previous| &previous.kinds) {
            let may_lack = before.is_removed || terms.is_rollback || terms.remove.contains(name);
            if !may_lack && !self.kinds.contains_key(name) {
                return Err(Failure::invalid(format!(
                    "the deployed kind {name} is missing; define it again, or deploy with --remove {name}. A renamed kind starts \
                     empty, and the entities stay under the old name"
                )));
            }
            // A kind that a rollback takes away is expected back, and nobody has chosen to let its history run out.
            let retention = before.retention.filter(|_| before.is_removed || terms.remove.contains(name));
            self.kinds.entry(name.clone()).or_insert_with(|| Definition { retention, ..before.clone().removed() });
        }
        Ok(())
    }
}

impl Definition {
    pub fn has_due(&self) -> bool {
        self.functions.contains_key("due")
    }

    pub fn has_expiry(&self) -> bool {
        self.functions.contains_key(super::expiry::NAME)
    }

    /// True if this definition or an earlier one has `due`.
    pub fn has_had_due(&self) -> bool {
        self.has_due() || self.renews_timers
    }

    /// True if the kind has access rules, or had some until it was removed.
    pub fn has_had_rules(&self) -> bool {
        self.had_rules || !self.access.is_empty()
    }

    /// Likewise for the function `deletable`.
    pub fn has_had_guard(&self) -> bool {
        self.had_guard || self.functions.contains_key("deletable")
    }

    /// The formats that its commands name, but that have no effect.
    pub fn unchecked_formats(&self) -> BTreeSet<String> {
        self.commands.values().flat_map(|schema| violations::unchecked_formats(&libraries::loosened(schema))).collect()
    }

    /// The optional fields of its commands and its state that have a `default`, which is not filled in.
    pub(super) fn unfilled_defaults(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for (owner, object) in
            self.commands.iter().map(|(name, body)| (name.as_str(), body)).chain([("state", &self.state)])
        {
            let object = &*Schema::new(object).inlined();
            let fields = Schema::new(object).properties().map(|(name, field)| (name, field.json()));
            let unfilled =
                fields.filter(|(name, field)| field.get("default").is_some() && !Schema::new(object).requires(name));
            let unfilled = unfilled.filter(|(_, field)| !libraries::is_marked(object) && !libraries::is_marked(field));
            found.extend(unfilled.map(|(name, _)| format!("{owner}.{name}")));
        }
        found
    }

    /// Keeps what reads and deletions need. Internal commands stay, because unique fields name them.
    fn removed(mut self) -> Self {
        self.had_rules = self.has_had_rules();
        self.had_guard = self.has_had_guard();
        self.commands.retain(|name, _| self.internal.contains(name));
        self.access.retain(|rule| matches!(rule, Rule::Read { .. } | Rule::Delete { .. }));
        (self.presence, self.broadcasts) = (None, Map::new());
        (self.sources_hash, self.unchanged_since) = (None, None);
        (self.ordered_endpoints, self.silence) = (Vec::new(), None);
        let (functions, start, endpoints, erasing) = Default::default();
        Self { is_removed: true, migrate: Migrate::None, place: None, functions, start, endpoints, erasing, ..self }
    }

    /// The `shown_earlier` of the deployment that follows this one.
    fn shown_below(&self, next_version: u32) -> BTreeMap<u32, Names> {
        let mut earlier = self.shown_earlier.clone();
        earlier.retain(|version, _| *version < next_version);
        let has_readers = self.access.iter().any(|rule| matches!(rule, Rule::Read { .. }));
        let state = self.shown_state.iter().map(|spelling| shown_path(&self.state, spelling)).collect();
        let own = has_readers.then(|| Names { state, events: self.shown_events.clone() });
        let own = own.unwrap_or_default();
        if next_version > self.state_version && earlier.values().next_back() != Some(&own) {
            earlier.insert(self.state_version, own);
        }
        earlier
    }

    /// The `added_earlier` of the deployment that follows this one.
    fn added_below(&self, next_version: u32) -> BTreeMap<u32, Vec<(Callers, Names)>> {
        let mut earlier = self.added_earlier.clone();
        earlier.retain(|version, _| *version < next_version);
        let resolved = |(who, shows): (&Callers, &Names)| {
            let state = shows.state.iter().map(|spelling| shown_path(&self.state, spelling)).collect();
            (who.clone(), Names { state, events: shows.events.clone() })
        };
        let own: Vec<_> = self.additions().map(resolved).collect();
        if next_version > self.state_version && own != earlier.values().next_back().map_or(&[][..], Vec::as_slice) {
            earlier.insert(self.state_version, own);
        }
        earlier
    }

    /// True if the script calls `shows` on a rule, even to add nothing.
    pub fn calls_shows(&self) -> bool {
        self.access.iter().any(|rule| matches!(rule, Rule::Read { shows: Some(_), .. }))
    }

    fn additions(&self) -> impl Iterator<Item = (&Callers, &Names)> {
        self.access.iter().filter_map(|rule| match rule {
            Rule::Read { who, shows: Some(shows) } if !shows.is_empty() => Some((who, shows)),
            _ => None,
        })
    }

    pub(super) fn earlier(&self) -> Earlier {
        let added = self.added_earlier.iter().map(|(version, rules)| {
            (*version, rules.iter().map(|(callers, names)| (callers.who(), names.clone())).collect())
        });
        Earlier { shown: self.shown_earlier.clone(), added: added.collect(), declared: self.former_versions.clone() }
    }

    /// The fields of the state that unique values and access rules read.
    pub(super) fn read_fields(&self) -> impl Iterator<Item = &str> {
        let members = self.access.iter().flat_map(|rule| rule.callers().fields());
        self.unique.iter().map(|unique| &unique.field).chain(members).map(String::as_str)
    }

    /// Each with its name, if it has one.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = (Option<&str>, berth_types::index::Definition)> {
        self.indexes.iter().map(|Indexed { name, on, with }| {
            (name.as_deref(), berth_types::index::Definition { on: on.clone(), with: with.clone() })
        })
    }

    pub(super) fn retention(&self) -> Retention {
        match self.retention {
            None => Retention::Forever,
            Some(Kept::For(millis)) => Retention::For(Duration::from_millis(millis)),
            Some(Kept::Last(count)) => Retention::Last(count),
        }
    }

    pub(super) fn unique(&self) -> &'static [Unique] {
        interned::list(self.unique.iter().map(|UniqueField { field, claimed_from, answer }| {
            Unique::field(interned::text(field))
                .claimed_from(interned::text(claimed_from))
                .answer(interned::text(answer))
        }))
    }

    pub(super) fn start(&self) -> &'static [Start] {
        interned::list(self.start.iter().map(|Started { id, command, body, body_json }| {
            let body = body_json.clone().unwrap_or_else(|| body.clone().unwrap_or_else(|| json!({})).to_string());
            Start::new(interned::text(id), interned::text(command)).body(interned::text(&body))
        }))
    }

    /// A removed kind grants nothing. Its rules are stored only to tell what users have seen, in case it returns.
    pub(super) fn rules(&self) -> Vec<Allow> {
        let who = Callers::who;
        let rule = |rule: &Rule| match rule {
            Rule::Run { commands, who: callers } => Allow::run(interned::texts(commands), who(callers)),
            Rule::Read { who: callers, shows: None } => Allow::read(who(callers)),
            Rule::Read { who: callers, shows: Some(shows) } => Allow::read(who(callers))
                .shows_state(interned::texts(&shows.state))
                .shows_events(interned::texts(&shows.events)),
            Rule::Delete { who: callers } => Allow::delete(who(callers)),
            Rule::Signal { who: callers } => Allow::signal(who(callers)),
        };
        self.access.iter().filter(|_| !self.is_removed).map(rule).collect()
    }
}

impl Rule {
    pub(super) fn callers(&self) -> &Callers {
        let (Self::Run { who, .. } | Self::Read { who, .. } | Self::Delete { who } | Self::Signal { who }) = self;
        who
    }
}

impl Callers {
    fn who(&self) -> Who {
        match self {
            Self::Anyone => Who::Anyone,
            Self::New => Who::New,
            Self::Id => Who::Id,
            Self::In(field) => Who::In(interned::text(field)),
            Self::Claim(name, value) => Who::Claim(interned::text(name), interned::text(value)),
            Self::ClaimIn(name, field) => Who::ClaimIn(interned::text(name), interned::text(field)),
            Self::All(all) => Who::All(interned::list(all.iter().map(Self::who))),
        }
    }

    pub(super) fn fields(&self) -> Vec<&String> {
        match self {
            Self::In(field) | Self::ClaimIn(_, field) => vec![field],
            Self::All(all) => all.iter().flat_map(Self::fields).collect(),
            Self::Anyone | Self::New | Self::Id | Self::Claim(..) => Vec::new(),
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn check_size(bytes: usize) -> Result<(), Failure> {
    if bytes <= Deployment::PLAIN_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::invalid(format!("the modules have {bytes} bytes, and the limit is 3 MiB before compression")))
}

/// Script kinds pass the checks of Rust kinds, whose messages use the names of Rust.
pub(super) fn in_script_terms(message: &str) -> String {
    const TERMS: [(&str, &str); 21] = [
        ("its ACCESS", "its `access`"),
        ("its SHOWN_STATE", "its `shownState`"),
        ("its SHOWN_EVENTS", "its `shownEvents`"),
        ("its INTERNAL", "its `internal`"),
        ("in INTERNAL", "in `internal`"),
        ("its ERASING", "its `erasing`"),
        ("in ERASING", "in `erasing`"),
        ("its ENDPOINTS", "its `endpoints`"),
        ("its ORDERED_ENDPOINTS", "its `orderedEndpoints`"),
        ("its SILENCE", "its `silence`"),
        ("its FORGET_AFTER", "its `forgetAfter`"),
        ("its START", "its `start`"),
        ("its UNIQUE", "its unique"),
        ("Allow::run", "allow.run"),
        ("Allow::read", "allow.read"),
        ("Allow::signal", "allow.signal"),
        ("uses New", "uses \"new\""),
        ("claimed_from", "claimedFrom"),
        ("make both an Option", "make both null"),
        ("`result: CallResult`", "`result: t.callResult()`"),
        ("use a variant with named fields, or without fields", "use t.object"),
    ];
    TERMS.iter().fold(message.to_owned(), |message, (rust, script)| message.replace(rust, script))
}
