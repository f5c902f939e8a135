//! Reads the source files of a folder of kinds, however an editor has saved them, and turns them into JavaScript modules:
//! with the project's esbuild if it has one, and otherwise by removing their types.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use berth_node::entity::script::{Modules, Origins};
use berth_shared::process::text;
use berth_shared::views::deployment_view::Mistake;

use super::bundle::Purpose;
use super::esbuild::Esbuild;
use super::strip::{check_rejections, find_guards, find_mutations, strip};
use super::{bundle, mark, mistake, selection};

/// Bounds all sources of a folder, tests included. The cluster has a lower limit for a deployment.
const BYTES_MAX: u64 = 8 << 20;
/// Bounds the entries that one reading visits. It also ends a circle of links.
const ENTRIES_MAX: usize = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sources {
    /// The text of each source file, by its path within the folder.
    files: BTreeMap<String, String>,
    esbuild: Option<Esbuild>,
}

impl Sources {
    /// Leaves out hidden files, `node_modules`, declarations, and the backups and swap files of editors.
    pub(super) fn read(folder: &Path) -> Result<Self, Mistake> {
        let (mut sources, mut room, mut visited) = (BTreeMap::new(), BYTES_MAX, 0);
        let mut unread = vec![String::new()];
        while let Some(prefix) = unread.pop() {
            let path = if prefix.is_empty() { folder.to_owned() } else { folder.join(&prefix) };
            let unreadable = |error| Mistake::new(format!("cannot read the folder {}: {error}", path.display()));
            for entry in fs::read_dir(&path).map_err(unreadable)? {
                visited += 1;
                if visited > ENTRIES_MAX {
                    return Err(too_large(folder, &format!("{ENTRIES_MAX} files")));
                }
                let entry = entry.map_err(unreadable)?;
                let name = entry.file_name().to_string_lossy().into_owned();
                if name.starts_with('.') || name == "node_modules" {
                    continue;
                }
                let (file, path) = (format!("{prefix}{name}"), entry.path());
                if path.is_dir() {
                    unread.push(format!("{file}/"));
                } else if let Some(bytes) = read_source(&path, room).map_err(|error| mistake::in_file(&file, error))? {
                    room = room.checked_sub(bytes.len() as u64).ok_or_else(|| too_large(folder, "8 MiB of code"))?;
                    let source = text::decode(&bytes).map_err(|error| mistake::in_file(&file, error))?;
                    // The same files make the same deployment on every system.
                    sources.insert(file, source.replace("\r\n", "\n"));
                }
            }
        }
        Ok(Self { files: sources, esbuild: Esbuild::find(folder) })
    }

    pub(super) fn of(modules: Modules) -> Self {
        Self { files: modules, ..Self::default() }
    }

    pub(super) fn without_tests(self) -> Self {
        Self { files: selection::deployed(&self.files), ..self }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    /// The files of tests, each with the other runner that it is written for.
    pub(super) fn tests(&self) -> impl Iterator<Item = (&str, Option<&'static str>)> {
        let tests = self.files.iter().filter(|(file, _)| selection::is_test(file));
        tests.map(|(file, source)| (file.as_str(), selection::other_runner(source)))
    }

    /// The modules of a deployment of all these files.
    pub(super) fn modules(&self) -> Result<Modules, Mistake> {
        self.build(&mut Vec::new())
    }

    /// Like [`Self::modules`]. It adds to `read` the user's files that a bundle has needed, also if that fails.
    pub(super) fn build(&self, read: &mut Vec<PathBuf>) -> Result<Modules, Mistake> {
        if self.files.is_empty() || mark::is_built(&self.files)? {
            return Ok(self.files.clone());
        }
        if let Some(esbuild) = &self.esbuild {
            let entries: Vec<_> = self.names().collect();
            return Ok(mark::marked(bundle::of(esbuild, &entries, Purpose::Deployment, read)?));
        }

        let mut modules = stripped(&self.files)?;
        self.files.iter().try_for_each(|(file, source)| check_rejections(file, source))?;
        for (file, code) in &mut modules {
            *code = find_guards(file, code, |_| true)?.apply(code);
        }
        Ok(mark::marked(modules))
    }

    /// The statements with which a command would change what a module holds, as far as the syntax shows them.
    pub(super) fn mutations(&self) -> Vec<Mistake> {
        if mark::is_built(&self.files) == Ok(false) { find_mutations(&self.files) } else { Vec::new() }
    }

    /// The modules that run a file of tests, and the name of the one to begin with. `known` collects the files whose
    /// types are removed, because each file of tests gets all deployed ones.
    pub(super) fn program<'a>(&self, test: &'a str, known: &mut Modules) -> Result<(Modules, &'a str), Mistake> {
        let (modules, entry) = match &self.esbuild {
            Some(esbuild) => (bundle::of(esbuild, &[test], Purpose::Tests, &mut Vec::new())?, Origins::BUNDLE),
            None => {
                let mut files = selection::for_test(&self.files, test);
                let new = files.iter().filter(|(file, _)| !known.contains_key(*file));
                let new = stripped(new)?;
                known.extend(new);
                for (file, code) in &mut files {
                    code.clone_from(&known[file]);
                }
                (files, test)
            }
        };
        Ok((mark::marked(modules), entry))
    }

    /// The text of a mistake for a terminal, with its line.
    pub(super) fn show(&self, folder: &Path, mistake: &Mistake) -> String {
        let source = |file: &String| self.files.get(file).cloned().or_else(|| self.esbuild.as_ref()?.read(file));
        mistake::shown(mistake, folder, mistake.file.as_ref().and_then(source).as_deref())
    }
}

fn stripped<'a>(files: impl IntoIterator<Item = (&'a String, &'a String)>) -> Result<Modules, Mistake> {
    let module = |(file, source): (&String, &String)| {
        Ok((file.clone(), if selection::is_typed(file) { strip(file, source)? } else { source.clone() }))
    };
    files.into_iter().map(module).collect()
}

/// Returns `None` for a file that is no source, or that an editor has just renamed. Reads at most one byte beyond `room`.
fn read_source(path: &Path, room: u64) -> io::Result<Option<Vec<u8>>> {
    let is_code = path.extension().is_some_and(|ending| selection::ENDINGS.iter().any(|known| ending == *known));
    if !is_code || [".d.ts", ".d.mts"].iter().any(|ending| path.to_string_lossy().ends_with(ending)) || !path.is_file()
    {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    #[expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]
    match fs::File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => file?.take(room + 1).read_to_end(&mut bytes).map(|_| Some(bytes)),
    }
}

fn too_large(folder: &Path, limit: &str) -> Mistake {
    Mistake::new(format!("{} has more than {limit}; name the folder that has only your kinds", folder.display()))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests write real files")]
mod tests {
    use super::*;

    fn folder(files: &[(&str, &[u8])]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        folder
    }

    #[test]
    fn the_files_of_editors_are_left_out() {
        let others =
            [".a.ts.swp", "a.ts~", "#a.ts#", "4913", "a.ts___jb_tmp___", "._a.ts", "a.d.ts", "node_modules/b.js"];
        let mut files = others.map(|name| (name, &b"\xff"[..])).to_vec();
        files.extend([("a.ts", "\u{feff}a;\r\n".as_bytes()), ("lib/b.js", b"\xff\xfeb\0")]);
        files.extend([("a.test.ts", &b""[..]), ("tests/helper.ts", b"")]);
        let folder = folder(&files);
        std::os::unix::fs::symlink("ann@host.123", folder.path().join(".#a.ts")).unwrap();
        let sources = Sources::read(folder.path()).unwrap();
        assert_eq!(sources.tests().collect::<Vec<_>>(), [("a.test.ts", None)]);
        assert_eq!(format!("{:?}", sources.without_tests().files), r#"{"a.ts": "a;\n", "lib/b.js": "b"}"#);
    }

    #[cfg(feature = "typescript")]
    #[test]
    fn fetched_files_are_deployed_only_unchanged() {
        let source = Modules::from([("a.ts".to_owned(), "let n: number = 0; export const f = () => n++;".to_owned())]);
        let mut fetched = Sources::of(source).modules().unwrap();
        assert!(berth_node::entity::script::is_guarded(&fetched));
        assert_eq!(Sources::of(fetched.clone()).without_tests().modules().unwrap(), fetched);

        fetched.get_mut("a.ts").unwrap().push_str("let unguarded;");
        assert!(Sources::of(fetched).modules().unwrap_err().message.contains("change the project's sources"));
    }

    #[test]
    fn unusable_folders_name_the_cause() {
        let refusal = |files: &[(&str, &[u8])]| Sources::read(folder(files).path()).unwrap_err().to_string();
        assert_eq!(refusal(&[("a.ts", b"\n\xe4")]), "a.ts: line 2 is not valid UTF-8; save the file as UTF-8");
        let half = vec![b' '; 5 << 20];
        assert!(refusal(&[("a.js", &half), ("b.js", &half)]).contains("has more than 8 MiB of code"));
        assert!(Sources::read(Path::new("absent")).unwrap_err().message.starts_with("cannot read the folder absent"));
    }
}
