//! Decides which files of a folder are deployed, which are tests, and which belong to other tools. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use super::paths;

/// The endings of source files.
pub(super) const ENDINGS: [&str; 4] = ["ts", "js", "mts", "mjs"];
/// The modules that the tests of other runners import.
const RUNNERS: [(&str, &str); 5] = [
    ("vitest", "Vitest"),
    ("@jest/globals", "Jest"),
    ("node:test", "Node.js"),
    ("bun:test", "Bun"),
    ("@playwright/test", "Playwright"),
];

/// The text of each file, by its path within the folder.
type Files = BTreeMap<String, String>;

pub(super) fn deployed(files: &Files) -> Files {
    let may_be_deployed = |file: &str| !is_test(file) && !is_in(file, "tests");
    let is_first = |file: &str, source: &str| {
        let is_mock = is_in(file, "__tests__") || is_in(file, "__mocks__");
        let is_for_a_tool = matches!(endings(file), (_, "mts" | "mjs") | ("spec" | "config", _));
        let has_kind = || source.contains("kind(") && imports(source, "berth") && other_runner(source).is_none();
        may_be_deployed(file) && !is_mock && (!is_for_a_tool || has_kind())
    };
    with_imports(files, is_first, may_be_deployed)
}

/// The files that a file of tests may import.
pub(super) fn for_test(files: &Files, test: &str) -> Files {
    let deployed = deployed(files);
    with_imports(files, |file, _| file == test || deployed.contains_key(file), |_| true)
}

pub(super) fn is_test(file: &str) -> bool {
    endings(file).0 == "test"
}

pub(super) fn is_typed(file: &str) -> bool {
    matches!(endings(file).1, "ts" | "mts")
}

/// The runner of a file of tests, unless that is `berth test`.
pub(super) fn other_runner(source: &str) -> Option<&'static str> {
    let imported = RUNNERS.iter().find(|(module, _)| imports(source, module)).map(|(_, runner)| *runner);
    let has_globals = source.contains("expect(") && !imports(source, "berth/test");
    imported.or(has_globals.then_some("another runner"))
}

/// The files for which `is_first` holds, and those that they import, if `may_follow` holds.
fn with_imports(files: &Files, is_first: impl Fn(&str, &str) -> bool, may_follow: impl Fn(&str) -> bool) -> Files {
    let (mut unread, mut others): (Vec<_>, Vec<_>) = files.iter().partition(|(file, source)| is_first(file, source));
    others.retain(|(file, _)| may_follow(file));
    let mut taken = Files::new();
    while let Some((file, source)) = unread.pop() {
        let folder = Path::new(file).parent().unwrap_or(Path::new(""));
        let relative = source.split(['"', '\'', '`']).filter(|text| text.starts_with("./") || text.starts_with("../"));
        for path in relative.filter_map(|text| paths::joined(folder, text)) {
            let names = [path.with_extension(""), path.join("index"), path];
            unread.extend(others.extract_if(.., |(other, _)| names.contains(&Path::new(other).with_extension(""))));
        }
        taken.insert(file.clone(), source.clone());
    }
    taken
}

fn imports(source: &str, module: &str) -> bool {
    source.match_indices(module).any(|(at, _)| {
        let before = source[..at].strip_suffix(['"', '\'']).unwrap_or_default().trim_end();
        source[at + module.len()..].starts_with(['"', '\''])
            && (before.ends_with("from") || before.ends_with("require("))
    })
}

fn is_in(file: &str, folder: &str) -> bool {
    file.split('/').any(|part| part == folder)
}

/// For `a.test.ts`, these are `test` and `ts`. For `a.ts`, the first is empty.
fn endings(file: &str) -> (&str, &str) {
    let (rest, last) = file.rsplit_once('.').unwrap_or_default();
    (rest.rsplit_once('.').unwrap_or_default().1, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_other_tools_are_deployed_only_if_needed() {
        let kind = "import { kind } from 'berth'; kind({})";
        let files = [
            ("a.ts", "import './lib/shop.config'; import './tests/b.ts'"),
            ("lib/shop.config.ts", "import '../c.mjs'"),
            ("c.mts", ""),
            ("d.mjs", kind),
            ("config.ts", ""),
            ("build.mjs", "import 'esbuild'"),
            ("vitest.config.ts", ""),
            ("a.spec.ts", &format!("import {{ it }} from \"vitest\"; {kind}")),
            ("__mocks__/a.ts", kind),
            ("tests/b.ts", kind),
            ("a.test.ts", "import './__tests__/e.js'"),
            ("__tests__/e.ts", ""),
        ];
        let files: Files = files.iter().map(|(file, source)| ((*file).to_owned(), (*source).to_owned())).collect();
        let names = |files: Files| files.into_keys().collect::<Vec<_>>().join(" ");
        assert_eq!(names(deployed(&files)), "a.ts c.mts config.ts d.mjs lib/shop.config.ts");
        assert!(names(for_test(&files, "a.test.ts")).starts_with("__tests__/e.ts a.test.ts a.ts"));
    }

    #[test]
    fn tests_of_other_runners_are_recognized() {
        assert_eq!(other_runner("const { it } = require('node:test')"), Some("Node.js"));
        assert_eq!(other_runner("test('a', () => expect(1).toBe(1))"), Some("another runner"));
        assert_eq!(other_runner("import { test } from 'berth/test'; test('vitest', () => expect(1))"), None);
        assert_eq!(other_runner("test('a', () => {})"), None);
    }
}
