//! Tells which kinds and which indexed fields a deployment leaves as they are, so that it need not touch their entities. Pure.
//!
//! Release 0.7.0 ignores these members of a definition, and writes none. A kind without them counts as changed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Definition, Deployment, Manifest, Migrate, Modules, STRICT_MODULE, is_guarded, short_hash};

/// The number and the time of a deployment. Its JSON is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stamp {
    pub number: u64,
    pub time_micros: u64,
}

impl Manifest {
    /// Marks the kinds whose code is that of `previous`, the deployment that this one replaces.
    pub fn note_unchanged(&mut self, previous: &Deployment) {
        let stamp = Stamp { number: previous.number, time_micros: previous.time_micros };
        for (name, after) in &mut self.kinds {
            let Some(before) = previous.manifest.kinds.get(name) else { continue };
            if self.runtime == previous.manifest.runtime && after.has_code_of(before) {
                after.unchanged_since = before.unchanged_since.or(Some(stamp));
                after.renews_timers = before.renews_timers;
            }
        }
    }
}

impl Definition {
    /// The earliest state version in which stored states have the present values of all these indexed fields.
    pub fn earliest_version_of<'a>(&self, fields: impl IntoIterator<Item = &'a str>) -> u32 {
        let versions = fields.into_iter().map(|field| self.kept_fields.get(field).copied());
        versions.map(|version| version.unwrap_or(self.state_version)).max().unwrap_or(self.state_version)
    }

    /// Notes the result of a trial: the migration from `before` gives no entity another value in these fields.
    pub fn keep_fields(&mut self, before: &Self, fields: BTreeSet<String>) {
        // A query converts the old states that it returns, and has no time for a replay.
        let fields = fields.into_iter().filter(|_| self.migrate == Migrate::Function);
        let kept = fields.map(|field| (before.earliest_version_of([field.as_str()]), field));
        let kept = kept.filter(|(version, _)| *version < self.state_version);
        self.kept_fields = kept.map(|(version, field)| (field, version)).collect();
    }

    /// The declarations are compared too, because a file may change the objects of another while it loads.
    fn has_code_of(&self, other: &Self) -> bool {
        self.sources_hash.is_some()
            && self.sources_hash == other.sources_hash
            && self.state_version == other.state_version
            && self.state == other.state
            && self.commands == other.commands
            && self.functions.keys().eq(other.functions.keys())
    }
}

/// A hash of the files on which a kind depends; of all modules if those files are not known. `contents` is the result of
/// [`Origins::files_of`](super::Origins::files_of).
pub(super) fn hash_of_sources(modules: &Modules, contents: &Modules, files: Option<&BTreeSet<String>>) -> String {
    let contents: Vec<_> = match files {
        Some(files) => contents.iter().filter(|(file, _)| files.contains(*file)).collect(),
        None => modules.iter().collect(),
    };
    // The mark of the guards has a hash of all other modules.
    let contents: Vec<_> = contents.into_iter().filter(|(file, _)| *file != STRICT_MODULE).collect();
    let guards = (modules.contains_key(STRICT_MODULE), is_guarded(modules));

    // Texts always encode.
    short_hash(&serde_json::to_vec(&(contents, guards)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Stored sample.
    #[test]
    fn stored_members_stay_readable() {
        let stored = json!({
            "stateVersion": 3,
            "sourcesHash": "ab",
            "unchangedSince": { "number": 4, "timeMicros": 5 },
            "keptFields": { "site": 0, "watts": 2 },
        });
        let read: Definition = serde_json::from_value(stored.clone()).unwrap();
        let written = serde_json::to_value(&read).unwrap();
        assert!(stored.as_object().unwrap().iter().all(|(member, value)| written[member] == *value), "{written}");

        assert_eq!(read.unchanged_since, Some(Stamp { number: 4, time_micros: 5 }));
        let fields = [&["site"][..], &["site", "watts"], &["site", "owner"]];
        assert_eq!(fields.map(|fields| read.earliest_version_of(fields.iter().copied())), [0, 2, 3]);
    }

    #[test]
    fn kinds_without_a_hash_count_as_changed() {
        let manifest = |hash: Option<&str>| {
            let definition = Definition { sources_hash: hash.map(str::to_owned), ..Definition::default() };
            Manifest { kinds: [("seat".to_owned(), definition)].into(), ..Manifest::default() }
        };
        for (before, after, is_unchanged) in
            [(None, None, false), (None, Some("a"), false), (Some("b"), Some("a"), false), (Some("a"), Some("a"), true)]
        {
            let previous =
                Deployment { number: 1, time_micros: 2, modules: Modules::new(), manifest: manifest(before) };
            let mut next = manifest(after);
            next.note_unchanged(&previous);
            assert_eq!(next.kinds["seat"].unchanged_since.is_some(), is_unchanged, "{before:?} {after:?}");
        }
    }
}
