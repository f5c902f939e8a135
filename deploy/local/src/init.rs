//! The command `init`, and the project in Rust that it writes. `typescript/project.rs` has the one in TypeScript.
#![expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;

use crate::output;
use crate::typescript::project;

/// Stands for the URL of Berth's repository, as in the manual. Berth's names belong to others on crates.io.
const URL_UNKNOWN: &str = "BERTH_GIT_URL";

/// Each file of the project, with its template. Cargo and git would act on three of them under their real names.
const TEMPLATE: [(&str, &str); 9] = [
    ("Cargo.toml", include_str!("../template/rust/Cargo.toml.in")),
    ("Dockerfile", include_str!("../template/rust/Dockerfile")),
    ("README.md", include_str!("../template/rust/README.md")),
    (".dockerignore", include_str!("../template/rust/ignore.in")),
    (".gitignore", include_str!("../template/rust/ignore.in")),
    ("src/lib.rs", include_str!("../template/rust/src/lib.rs")),
    ("src/tests.rs", include_str!("../template/rust/src/tests.rs")),
    ("src/main.rs", include_str!("../template/rust/src/main.rs")),
    ("src/node.rs", include_str!("../template/rust/src/node.rs")),
];
/// A new repository often has these, and keeps them.
const COMMON: [&str; 2] = ["README.md", ".gitignore"];
/// Cargo allows no program with one of the first names, and the template's library has the last.
const RESERVED: [&str; 5] = ["build", "deps", "examples", "incremental", "kinds"];

/// Creates a project with a kind in TypeScript, a test, types, the client and a web page.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The project's folder. It may exist, but no file in it is overwritten.
    #[arg(value_name = "NAME")]
    folder: PathBuf,
    /// Create a Cargo project instead, with a kind in Rust, its tests, a node program and a Dockerfile.
    #[arg(long)]
    rust: bool,
    /// The URL of Berth's repository, on which that project depends. Without it, you enter the URL in Cargo.toml.
    #[arg(long, value_name = "URL", requires = "rust", value_parser = git_url)]
    git: Option<String>,
    /// The tag or commit of that repository. By default, Cargo takes the newest commit.
    #[arg(long, value_name = "REVISION", requires = "git")]
    rev: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { folder, rust, git, .. } = arguments;
    if !rust {
        return project::init(folder);
    }

    write_rust(arguments)?;
    let first = match git {
        Some(_) => "In that folder, run:".to_owned(),
        None => format!("In its Cargo.toml, replace {URL_UNKNOWN} with the URL of Berth's repository. Then run:"),
    };
    let next = "cargo test\n  cargo run    # serves the kinds at http://127.0.0.1:8080";
    output::line(&format!("Created the project {}. {first}\n\n  {next}", folder.display())).map(drop)
}

fn write_rust(Arguments { folder, git, rev, .. }: &Arguments) -> anyhow::Result<()> {
    let name = package_name(folder)?;
    let quoted = |text: &str| toml_edit::Value::from(text).to_string();
    let rev = rev.as_deref().map_or_default(|rev| format!(", rev = {}", quoted(rev)));
    let source = format!("git = {}{rev}", quoted(git.as_deref().unwrap_or(URL_UNKNOWN)));

    let is_taken = |file: &str| folder.join(file).symlink_metadata().is_ok();
    let files: Vec<_> = TEMPLATE.into_iter().filter(|(file, _)| !(COMMON.contains(file) && is_taken(file))).collect();
    if let Some((file, _)) = files.iter().find(|(file, _)| is_taken(file)) {
        bail!("{} exists already, so nothing was written; choose another name", folder.join(file).display());
    }

    fs::create_dir_all(folder.join("src")).with_context(|| format!("cannot create {}", folder.display()))?;
    files.into_iter().try_for_each(|(file, template)| {
        let text = template.replace("{{name}}", &name).replace("{{rust}}", env!("CARGO_PKG_RUST_VERSION"));
        let path = folder.join(file);
        fs::write(&path, text.replace("{{source}}", &source))
            .with_context(|| format!("cannot write {}", path.display()))
    })
}

/// The folder's own name, also if it is written as `.`.
fn package_name(folder: &Path) -> anyhow::Result<String> {
    let whole = if folder.file_name().is_some() { Ok(folder.to_owned()) } else { folder.canonicalize() };
    let whole = whole.with_context(|| format!("cannot find {}", folder.display()))?;
    let name = whole.file_name().unwrap_or_default().to_string_lossy().into_owned();

    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    ensure!(
        is_plain,
        "{name:?} cannot name a package; choose a folder whose name begins with a letter, and has only letters, digits, - and _"
    );
    ensure!(!RESERVED.contains(&&*name), "{name:?} cannot name the project's program; choose another folder");
    Ok(name)
}

fn git_url(text: &str) -> Result<String, String> {
    let remedy = "expected a URL such as https://example.com/berth.git, ssh://git@example.com/berth.git or file:///path/to/berth";
    if text.contains("://") { Ok(text.to_owned()) } else { Err(remedy.to_owned()) }
}

#[cfg(test)]
mod tests {
    use toml_edit::DocumentMut;

    use super::*;

    fn write(folder: PathBuf) -> anyhow::Result<()> {
        let (git, rev) = (Some("file:///a \"b\"/berth".to_owned()), Some("v1".to_owned()));
        write_rust(&Arguments { folder, rust: true, git, rev })
    }

    #[test]
    fn a_project_takes_berth_only_from_git() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("my-shop");
        write(folder.clone()).unwrap();

        let manifest: DocumentMut = fs::read_to_string(folder.join("Cargo.toml")).unwrap().parse().unwrap();
        assert_eq!(manifest["package"]["name"].as_str(), Some("my-shop"));
        let tables = ["dependencies", "dev-dependencies"].map(|table| manifest[table].as_table().unwrap());
        let ours: Vec<_> =
            tables.iter().flat_map(|table| table.iter()).filter(|(name, _)| name.starts_with("berth")).collect();
        assert!(ours.len() >= 2);
        for (name, source) in ours {
            assert_eq!(
                (source["git"].as_str(), source["rev"].as_str()),
                (Some("file:///a \"b\"/berth"), Some("v1")),
                "{name}"
            );
        }
        let release = &manifest["profile"]["release"];
        assert_eq!((release["overflow-checks"].as_bool(), release["panic"].as_str()), (Some(true), Some("unwind")));
        assert!(TEMPLATE.iter().all(|(file, _)| !fs::read_to_string(folder.join(file)).unwrap().contains("{{")));
    }

    #[test]
    fn a_refused_project_writes_nothing() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["2nd", "my shop", "kinds"] {
            assert!(write(parent.path().join(name)).unwrap_err().to_string().contains("cannot name"), "{name}");
        }
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);

        let folder = parent.path().join("shop");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("Dockerfile"), "mine").unwrap();
        assert!(write(folder.clone()).unwrap_err().to_string().contains("Dockerfile exists already"));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    }
}
