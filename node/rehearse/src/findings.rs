//! Collects findings: groups them for people, and writes each to the report. It judges nothing.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::process::private::FILE_MODE;
use parking_lot::Mutex;
use serde::Serialize;

use crate::Error;

/// Examples per group.
const EXAMPLES_MAX: usize = 3;
/// Groups per kind. Further findings share one group for each level.
const GROUPS_MAX: usize = 100;
/// Limit on the values of one finding.
const VALUES_BYTES_MAX: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Level {
    Error,
    /// A change that may be intended, such as new access for end users, and that `--accept` does not name.
    Review,
    Note,
}

/// The stable name of a check, for programs that read the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Check {
    Kind,
    History,
    Size,
    Snapshot,
    State,
    Index,
    Unique,
    Timer,
    Message,
    Declaration,
    Access,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) level: Level,
    pub(crate) check: Check,
    /// Findings with the same text form a group. It has no stored value.
    pub(crate) text: String,
    /// A JSON pointer, with `*` in place of the keys of maps and the positions in arrays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pointer: Option<String>,
    /// The version of the event at fault, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<Version>,
    /// Details that may quote stored data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) values: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Findings {
    shows_values: bool,
    kinds: Mutex<BTreeMap<String, Tally>>,
    report: Option<Mutex<Report>>,
}

#[derive(Debug, Default)]
struct Tally {
    entities: u64,
    groups: BTreeMap<(Level, Check, String), Group>,
}

#[derive(Debug, Default)]
struct Group {
    count: u64,
    /// Those with the lowest keys, so that the output does not depend on the order of threads.
    examples: BTreeMap<EntityKey, (Option<Version>, Option<String>)>,
}

#[derive(Debug)]
struct Report {
    path: PathBuf,
    file: BufWriter<File>,
    failure: Option<io::Error>,
}

#[derive(Serialize)]
struct Line<'a> {
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    #[serde(flatten)]
    finding: &'a Finding,
}

impl Finding {
    pub(crate) fn new(level: Level, check: Check, text: impl Into<String>) -> Self {
        Self { level, check, text: text.into(), pointer: None, version: None, values: None }
    }

    pub(crate) fn at(self, pointer: &str) -> Self {
        Self { pointer: Some(pointer.to_owned()), ..self }
    }

    pub(crate) fn with_values(self, mut values: String) -> Self {
        if values.len() > VALUES_BYTES_MAX {
            values.truncate(values.floor_char_boundary(VALUES_BYTES_MAX));
            values.push('…');
        }
        Self { values: Some(values), ..self }
    }

    /// Makes it a note if the previous release has the same fault, which must not hold up every later release.
    pub(crate) fn unless_old(self, is_old: bool) -> Self {
        if !is_old {
            return self;
        }
        Self { level: Level::Note, text: format!("as with the previous release, {}", self.text), ..self }
    }
}

impl Findings {
    pub(crate) fn new(report: Option<&Path>, shows_values: bool) -> Result<Self, Error> {
        let create = |path: &Path| {
            #[expect(clippy::disallowed_methods, reason = "the user's file, which no simulation has")]
            let file = OpenOptions::new().write(true).create(true).truncate(true).mode(FILE_MODE).open(path);
            let file = BufWriter::new(file.map_err(Error::file("create", path))?);
            Ok::<_, Error>(Mutex::new(Report { path: path.to_owned(), file, failure: None }))
        };
        Ok(Self { shows_values, kinds: Mutex::default(), report: report.map(create).transpose()? })
    }

    /// Counts entities of a kind, which is then listed even if there are none.
    pub(crate) fn count(&self, kind: &str, entities: u64) {
        self.kinds.lock().entry(kind.to_owned()).or_default().entities += entities;
    }

    pub(crate) fn entities(&self, kind: &str) -> u64 {
        self.kinds.lock().get(kind).map_or(0, |tally| tally.entities)
    }

    pub(crate) fn add(&self, entity: &EntityKey, finding: Finding) {
        self.record(entity.kind(), Some(entity), finding);
    }

    /// Adds a finding about a kind as a whole. Entities that are added with the same text become its examples.
    pub(crate) fn add_to_kind(&self, kind: &str, finding: Finding) {
        self.record(kind, None, finding);
    }

    pub(crate) fn flush(&self) -> Result<(), Error> {
        let Some(mut report) = self.report.as_ref().map(Mutex::lock) else { return Ok(()) };
        let flushed = report.failure.take().map_or_else(|| report.file.flush(), Err);
        flushed.map_err(Error::file("write", &report.path))
    }

    /// The number of groups of this level.
    pub(crate) fn groups(&self, level: Level) -> u64 {
        self.kinds.lock().values().flat_map(|tally| tally.groups.keys()).filter(|key| key.0 == level).count() as u64
    }

    /// A paragraph for each kind. `heading` ends its first line, and is `None` for a kind that is listed only with findings.
    pub(crate) fn text(&self, heading: impl Fn(&str) -> Option<String>) -> String {
        let mut text = String::new();
        for (kind, Tally { entities, groups }) in &*self.kinds.lock() {
            let Some(heading) = heading(kind).or_else(|| (!groups.is_empty()).then(String::new)) else { continue };
            let _ = writeln!(text, "{kind}: {}{heading}", counted(*entities, "entity", "entities"));
            groups.iter().for_each(|((level, check, said), group)| group.write(*level, *check, said, &mut text));
        }
        text
    }

    fn record(&self, kind: &str, entity: Option<&EntityKey>, mut finding: Finding) {
        finding.values = finding.values.filter(|_| self.shows_values);
        if let Some(report) = &self.report {
            report.lock().write(&Line { kind, id: entity.map(EntityKey::id), finding: &finding });
        }
        let Finding { level, check, text, version, values, .. } = finding;
        let (mut kinds, mut key) = (self.kinds.lock(), (level, check, text));
        let groups = &mut kinds.entry(kind.to_owned()).or_default().groups;
        // The findings about a kind are bounded by its declarations.
        if entity.is_some() && groups.len() >= GROUPS_MAX && !groups.contains_key(&key) {
            "there are further findings; --report lists them".clone_into(&mut key.2);
        }
        let group = groups.entry(key).or_default();
        if let Some(entity) = entity {
            group.count += 1;
            group.examples.entry(entity.clone()).or_insert((version, values));
            if group.examples.len() > EXAMPLES_MAX {
                group.examples.pop_last();
            }
        }
    }
}

impl Group {
    fn write(&self, level: Level, check: Check, said: &str, out: &mut String) {
        let level = match level {
            Level::Error => "error ",
            Level::Review => "review",
            Level::Note => "note  ",
        };
        if self.count == 0 {
            let _ = writeln!(out, "  {level}  {said}");
            return;
        }
        let count = match check {
            Check::Message => counted(self.count, "message", "messages"),
            _ => counted(self.count, "entity", "entities"),
        };
        let name = |(key, (version, _)): (&EntityKey, &(Option<Version>, _))| match version {
            Some(version) => format!("{} version {version}", key.as_str()),
            None => key.as_str().to_owned(),
        };
        let examples = self.examples.iter().map(name).collect::<Vec<_>>().join(", ");
        let more = if self.count > self.examples.len() as u64 { ", …" } else { "" };
        let _ = writeln!(out, "  {level}  {count}: {said} ({examples}{more})");
        for (key, values) in self.examples.iter().filter_map(|(key, (_, values))| Some((key, values.as_ref()?))) {
            let _ = writeln!(out, "            {}: {}", key.as_str(), values.replace(char::is_control, " "));
        }
    }
}

impl Report {
    fn write(&mut self, line: &Line<'_>) {
        if self.failure.is_none() {
            let written = serde_json::to_writer(&mut self.file, line).map_err(io::Error::from);
            self.failure = written.and_then(|()| self.file.write_all(b"\n")).err();
        }
    }
}

/// A number with its noun, such as "1,204 entities".
pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    let mut digits = count.to_string();
    for place in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(place, ',');
    }
    format!("{digits} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators() {
        let texts = [0, 1, 999, 1000, 1_204_311].map(|count| counted(count, "a", "b"));
        assert_eq!(texts, ["0 b", "1 a", "999 b", "1,000 b", "1,204,311 b"]);
    }

    #[test]
    fn groups_and_examples_are_bounded() {
        let findings = Findings::new(None, false).unwrap();
        for number in (0..500).rev() {
            let key = EntityKey::new("cart", &format!("{number:03}")).unwrap();
            findings
                .add(&key, Finding::new(Level::Note, Check::State, number.to_string()).with_values("secret".into()));
        }
        let text = findings.text(|_| None);
        assert_eq!(findings.groups(Level::Note), GROUPS_MAX as u64 + 1);
        assert!(text.contains("400 entities: there are further findings"), "{text}");
        assert!(text.contains("(cart/000, cart/001, cart/002, …)") && !text.contains("secret"), "{text}");
    }
}
