//! The files from which a bundle was made. `berth` bundles a project into one module, whose last line is a comment with the JSON of
//! [`Origins`]. So errors can name the user's own files, and a node that knows nothing of this still runs the bundle. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Modules, STRICT_MODULE, short_hash};

const COMMENT: &str = "\n//# berthOrigins=";

/// The files and packages that each one imports, by name.
pub type Imports = BTreeMap<String, BTreeSet<String>>;

/// Its JSON is stored, so its members never change their meaning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origins {
    /// Paths from the folder of kinds. A file of a package begins with the package's name.
    files: Vec<String>,
    /// Each is the bytes since the mark before it, the index of a file, a line and a column. The line is 0 in a package.
    marks: Vec<(u32, u32, u32, u32)>,
    /// A hash of each of the user's files and of each package, by name.
    hashes: BTreeMap<String, String>,
    /// Release 0.7.0 wrote neither this nor the next.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    imports: Imports,
    /// A hash of the code that the files have produced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    /// The offset of the last mark, while marks are added.
    #[serde(skip)]
    end: u32,
}

/// Where a byte of a bundle comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin<'a> {
    pub file: &'a str,
    /// The line and the column, from 1. `None` in a package, and in data.
    pub position: Option<(u32, u32)>,
}

impl Origins {
    /// The name of the module.
    pub const BUNDLE: &str = "berth.bundle.js";

    /// `None` unless the modules have a bundle with a readable table.
    pub fn of(modules: &Modules) -> Option<Self> {
        serde_json::from_str(modules.get(Self::BUNDLE)?.rsplit_once(COMMENT)?.1).ok()
    }

    /// The files of a deployment as its author knows them, each with a text that changes when the file does.
    pub fn files_of(modules: &Modules) -> BTreeMap<String, String> {
        Self::of(modules).map_or_else(|| modules.clone(), |origins| origins.hashes)
    }

    /// The imports of each file and package. `None` unless they describe all code of these modules, which they do not after
    /// an edit of the bundle.
    pub fn imports_of(modules: &Modules) -> Option<Imports> {
        let (code, _) = modules.get(Self::BUNDLE)?.rsplit_once(COMMENT)?;
        let is_alone = modules.keys().all(|name| name == Self::BUNDLE || name == STRICT_MODULE);
        let origins = Self::of(modules).filter(|it| is_alone && it.code == Some(short_hash(code.as_bytes())))?;
        Some(origins.imports)
    }

    /// Notes imports of a file or a package. It must be called for each of them, also if it has none.
    pub fn note_imports<'a>(&mut self, name: &str, imported: impl IntoIterator<Item = &'a str>) {
        let others = imported.into_iter().filter(|other| *other != name);
        self.imports.entry(name.to_owned()).or_default().extend(others.map(str::to_owned));
    }

    /// Says that the bundle comes from `origin`, from this offset on. Offsets must not fall.
    pub fn mark(&mut self, offset: u32, origin: Origin<'_>) {
        let (distance, (line, column)) = (offset.saturating_sub(self.end), origin.position.unwrap_or_default());
        if self.marks.last().and_then(|last| self.after(*last, distance)) == Some(origin) {
            return;
        }
        let file = self.files.iter().rposition(|file| file == origin.file).unwrap_or_else(|| {
            self.files.push(origin.file.to_owned());
            self.files.len() - 1
        });
        self.marks.push((distance, file as u32, line, column));
        self.end = offset;
    }

    /// Notes the content of a file or a package.
    pub fn note(&mut self, name: &str, content: &[u8]) {
        self.hashes.insert(name.to_owned(), short_hash(content)[..12].to_owned());
    }

    /// The modules of the deployment that has `code` as its bundle.
    pub fn with_code(mut self, code: &str) -> Modules {
        self.code = (!self.imports.is_empty()).then(|| short_hash(code.trim_end().as_bytes()));

        // Texts and numbers always encode. In JavaScript, these two characters would end the comment.
        let json = serde_json::to_string(&self).unwrap_or_default();
        let json = json.replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029");
        [(Self::BUNDLE.to_owned(), format!("{}{COMMENT}{json}", code.trim_end()))].into()
    }

    /// The origin of the byte at this offset.
    pub fn at(&self, offset: u32) -> Option<Origin<'_>> {
        let (mut left, mut last) = (offset, None);
        for mark in &self.marks {
            let Some(rest) = left.checked_sub(mark.0) else { break };
            (left, last) = (rest, Some(*mark));
        }
        self.after(last?, left)
    }

    /// The parts of a bundle of this length that come from the user's own files.
    pub fn own_parts(&self, length: usize) -> Vec<Range<usize>> {
        let (mut parts, mut offset, mut start) = (Vec::new(), 0_usize, None);
        for &(distance, file, line, _) in &self.marks {
            offset = offset.saturating_add(distance as usize);
            let is_own = line > 0 || self.files.get(file as usize).is_some_and(|file| self.hashes.contains_key(file));
            match is_own {
                true => start = start.or(Some(offset)),
                false => parts.extend(start.take().map(|start| start..offset)),
            }
        }
        parts.extend(start.map(|start| start..length));
        parts
    }

    fn after(&self, (_, file, line, column): (u32, u32, u32, u32), distance: u32) -> Option<Origin<'_>> {
        let position = (line > 0).then(|| (line, column.saturating_add(distance)));
        Some(Origin { file: self.files.get(file as usize)?, position })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_table_stays_readable() {
        let stored = "code\n//# berthOrigins={\"files\":[\"zod/index.js\",\"a\\u2028.ts\"],\
            \"marks\":[[2,0,0,0],[8,1,3,5],[9,1,4,1]],\"hashes\":{\"zod\":\"af1349b9f5f9\"}}";
        let package = Origin { file: "zod/index.js", position: None };
        let own = |line, column| Origin { file: "a\u{2028}.ts", position: Some((line, column)) };
        let all = [(2, package), (9, package), (10, own(3, 5)), (14, own(3, 9)), (19, own(4, 1))];
        let mut written = Origins::default();
        all.iter().for_each(|(offset, origin)| written.mark(*offset, *origin));
        written.note("zod", b"");
        assert_eq!(written.with_code("code\n")[Origins::BUNDLE], stored);

        let read = Origins::of(&[(Origins::BUNDLE.to_owned(), stored.to_owned())].into()).unwrap();
        assert_eq!(all.map(|(offset, _)| (offset, read.at(offset).unwrap())), all);
        assert_eq!(read.at(1), None);
        assert_eq!(read.own_parts(30), std::slice::from_ref(&(10..30)));
    }

    #[test]
    fn imports_count_only_for_their_code() {
        let mut origins = Origins::default();
        origins.note_imports("a.ts", ["a.ts", "zod"]);
        let mut modules = origins.with_code("code\n");
        assert!(modules[Origins::BUNDLE].contains(r#""imports":{"a.ts":["zod"]},"code":""#));
        assert_eq!(Origins::imports_of(&modules), Some([("a.ts".to_owned(), ["zod".to_owned()].into())].into()));

        modules.values_mut().for_each(|text| text.insert(0, ';'));
        assert_eq!(Origins::imports_of(&modules), None);
        assert_eq!(Origins::imports_of(&Origins::default().with_code("code")), None);
    }
}
