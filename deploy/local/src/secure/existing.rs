//! Decides what `secure` writes into a folder that may have files already. Certificates and keys that exist are kept as they are,
//! and configuration files are only updated. It reads through the function that it is given, and writes nothing.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use toml_edit::DocumentMut;

use super::certificates::Authority;
use super::edit;
use super::files::{self, File, Keys, Program};

/// Returns the text of a file, by its path in the folder; `None` if it does not exist.
pub(super) type Read<'a> = &'a dyn Fn(&Path) -> anyhow::Result<Option<String>>;

#[derive(Default)]
pub(super) struct Plan {
    /// Files that are new or have changed.
    pub(super) writes: Vec<File>,
    /// Sentences for the operator: what has changed, and what is left for them to do.
    pub(super) notes: Vec<String>,
}

/// Gives each program the configuration file that it has from an earlier run. Otherwise a second program on a machine would
/// change the name of the first one's file, and with it that of its data directory.
pub(super) fn locate(programs: &mut [Program], read: Read<'_>) -> anyhow::Result<()> {
    for program in programs {
        let (plain, numbered) = (program.path_with(false), program.path_with(true));
        if read(&numbered)?.is_some() {
            program.is_numbered = true;
        } else if let Some(text) = read(&plain)?.filter(|_| program.is_numbered) {
            program.is_numbered = edit::port_of(&parse(&plain, &text)?) != Some(files::port(&program.address));
        }
    }
    Ok(())
}

/// Compares the folder with the files of a first run. Fails if the result would not be one cluster.
pub(super) fn plan(authority: &Authority, keys: &Keys, programs: &[Program], read: Read<'_>) -> anyhow::Result<Plan> {
    let fresh = files::all(authority, keys, programs)?;
    check_keys(authority, &fresh, read)?;
    let mut plan = Plan::default();
    let authorities = read(Path::new(files::AUTHORITY))?.unwrap_or_else(|| authority.certificate.clone());
    for file in fresh.iter().filter(|file| !file.is_toml()) {
        let (path, is_authority) = (file.path.clone(), file.path.ends_with(files::AUTHORITY));
        match read(&path)? {
            None if is_authority => plan.writes.push(File { path, text: authorities.clone() }),
            None => plan.writes.push(file.clone()),
            Some(text) if (is_authority || path.ends_with(files::POD_CERTIFICATE)) && !authority.is_named_in(&text) => {
                plan.note(&path, "is kept, but is from another authority; all machines must trust each other's");
            }
            Some(_) => {}
        }
    }
    let of = |paths: Vec<PathBuf>| fresh.iter().filter(|file| paths.contains(&file.path)).collect::<Vec<_>>();
    plan.add_alike(&of(programs.iter().map(Program::keys_path).collect()), read, |_, document| {
        let text = document.to_string();
        let missing = keys.hashes().into_iter().filter(|(_, hash)| !text.contains(hash));
        Ok(missing.map(|(name, _)| format!("is kept, but does not have the hash of {name}.key")).collect())
    })?;
    let nodes: Vec<&str> = programs.iter().filter(|it| it.is_node).map(|node| node.address.as_str()).collect();
    let is_machine = |address: &str| matches!(read(&files::folder(address).join(files::POD_CERTIFICATE)), Ok(Some(_)));
    for is_node in [true, false] {
        let paths = programs.iter().filter(|program| program.is_node == is_node).map(Program::path);
        plan.add_alike(&of(paths.collect()), read, |path, document| {
            ensure!(
                document.contains_key("peer"),
                "{} has no table `peer`, so it is not from `berth secure`; move it away, and run the command again",
                path.display()
            );
            let program = programs.iter().find(|program| program.path() == path);
            Ok(program.map_or_default(|program| edit::update(document, program, &nodes, &is_machine)))
        })?;
    }
    Ok(plan)
}

/// Refuses a folder whose files belong to keys that are not there, because new machines would not be trusted by the old ones.
fn check_keys(authority: &Authority, fresh: &[File], read: Read<'_>) -> anyhow::Result<()> {
    let exists = |path: &Path| read(path).map(|text| text.is_some());
    let (has_authority, has_keys) = (exists(files::AUTHORITY_KEY.as_ref())?, exists(files::OPERATOR_KEY.as_ref())?);
    for File { path, text } in fresh {
        let Some(found) = read(path)? else { continue };
        let missing = match path.file_name().and_then(|name| name.to_str()).unwrap_or_default() {
            _ if found.trim() == text.trim() => continue,
            _ if !has_authority => PathBuf::from(files::AUTHORITY_KEY),
            files::KEYS if !has_keys => PathBuf::from(files::OPERATOR_KEY),
            files::POD_CERTIFICATE => path.with_file_name(files::POD_KEY),
            files::POD_KEY => path.with_file_name(files::POD_CERTIFICATE),
            _ if path == Path::new(files::AUTHORITY) && !authority.is_named_in(&found) => {
                bail!("{} does not belong to {}; put back the file that does", files::AUTHORITY, files::AUTHORITY_KEY)
            }
            _ => continue,
        };
        let (path, name) = (path.display(), missing.display());
        ensure!(exists(&missing)?, "{path} exists, but {name} does not; put {name} back, or move {path} away");
    }
    Ok(())
}

impl Plan {
    /// Plans the files that several machines have alike. `update` edits one that exists and returns notes about it. A new one
    /// takes the settings on which those agree.
    fn add_alike(
        &mut self,
        fresh: &[&File],
        read: Read<'_>,
        update: impl Fn(&Path, &mut DocumentMut) -> anyhow::Result<Vec<String>>,
    ) -> anyhow::Result<()> {
        let (mut existing, mut new) = (Vec::new(), Vec::new());
        for file in fresh {
            let Some(found) = read(&file.path)? else {
                new.push(file);
                continue;
            };
            let mut document = parse(&file.path, &found)?;
            let before = document.to_string();
            update(&file.path, &mut document)?.iter().for_each(|note| self.note(&file.path, note));
            let text = document.to_string();
            if text != before {
                let text = if found.contains("\r\n") { text.replace("\r\n", "\n").replace('\n', "\r\n") } else { text };
                self.writes.push(File { path: file.path.clone(), text });
            }
            existing.push(document);
        }
        for File { path, text } in new {
            let (document, notes) = edit::inherit(parse(path, text)?, &existing);
            notes.iter().for_each(|note| self.note(path, note));
            self.writes.push(File { path: path.clone(), text: document.to_string() });
        }
        Ok(())
    }

    fn note(&mut self, path: &Path, predicate: &str) {
        self.notes.push(format!("{} {predicate}.", path.display()));
    }
}

fn parse(path: &Path, text: &str) -> anyhow::Result<DocumentMut> {
    // The parser's own message quotes the line, which may hold a secret.
    let parsed = text.parse().map_err(|error: toml_edit::TomlError| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        anyhow::anyhow!("line {}: {}", before.matches('\n').count() + 1, error.message())
    });
    parsed.with_context(|| format!("{} is not valid TOML", path.display()))
}

#[cfg(test)]
mod tests;
