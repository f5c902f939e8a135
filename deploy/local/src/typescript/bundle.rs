//! Makes the one module of a deployment from esbuild's output, and mistakes from its complaints. The module has nothing that
//! depends on the machine or on the package manager.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use berth_node::entity::script::{Modules, Origin, Origins, Place};
use berth_shared::process::cause::in_one_line;
use berth_shared::views::deployment_view::Mistake;

use super::esbuild::{Bundled, Complaint, ENTRY, Esbuild, Import};
use super::source_map::Mapping;
use super::strip::{check_rejections, find_guards};
use super::{mistake, paths, selection};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Tests,
    Deployment,
}

/// Bundles these files of the folder. It adds to `read` the user's files that have mattered, also if it fails.
pub(super) fn of(
    esbuild: &Esbuild,
    entries: &[&str],
    purpose: Purpose,
    read: &mut Vec<PathBuf>,
) -> Result<Modules, Mistake> {
    let path = |file: &str| paths::joined(&esbuild.folder, file);
    read.extend(entries.iter().filter_map(|file| path(file)));
    let bundled = esbuild.run(entries, &[]).map_err(|error| Mistake::new(in_one_line(&*error)))?;
    let mut bundled = bundled.map_err(|complaints| {
        let mistake = explain(esbuild, entries, &complaints);
        read.extend(mistake.file.as_deref().and_then(path));
        mistake
    })?;
    let files = bundled.inputs.keys().map(|name| file_of(name));
    let own: Vec<&str> = files.filter(|file| is_own(file)).collect();
    read.extend(own.iter().filter_map(|file| path(file)));
    check_copies(esbuild, &bundled)?;
    let mut origins = Origins::default();
    for file in own {
        let source = esbuild.read(file).unwrap_or_default();
        if purpose == Purpose::Deployment {
            check_rejections(file, &source)?;
        }
        origins.note(file, source.as_bytes());
    }
    note_packages(esbuild, &bundled, &mut origins);
    note_imports(&bundled, &mut origins);

    let unreadable = || Mistake::new("the source map that esbuild has written cannot be read");
    let mut mappings = bundled.map.mappings(&bundled.code).ok_or_else(unreadable)?;
    if purpose == Purpose::Deployment {
        add_guards(esbuild, &mut bundled, &mut mappings)?;
    }
    module(esbuild, &bundled, &mappings, origins).ok_or_else(unreadable)
}

/// Guards the variables of the user's own files, and moves the mappings along.
fn add_guards(esbuild: &Esbuild, bundled: &mut Bundled, mappings: &mut [Mapping]) -> Result<(), Mistake> {
    let is_own_source = |file: &String| is_own(file) && esbuild.folder.join(file).is_file();
    let own: Vec<bool> = bundled.map.sources.iter().map(is_own_source).collect();
    let parts: Vec<_> = mappings.iter().map(|it| (it.offset, own.get(it.source) == Some(&true))).collect();
    let is_own_code =
        move |offset| parts[..parts.partition_point(|(at, _)| *at <= offset)].last().is_some_and(|it| it.1);

    let guards = find_guards(Origins::BUNDLE, &bundled.code, is_own_code)?;
    bundled.code = guards.apply(&bundled.code);
    guards.shift(mappings.iter_mut().map(|mapping| &mut mapping.offset));
    Ok(())
}

/// Notes their sources, because esbuild renames variables in a package's code when other code takes their names.
fn note_packages(esbuild: &Esbuild, bundled: &Bundled, origins: &mut Origins) {
    let mut packages = BTreeMap::<&str, BTreeSet<String>>::new();
    for file in bundled.inputs.keys().map(|name| file_of(name)) {
        if let Some(((name, _), source)) = paths::in_package(file).and_then(|it| Some((it, esbuild.read(file)?))) {
            packages.entry(name).or_default().insert(source);
        }
    }
    for (name, sources) in packages {
        origins.note(name, sources.into_iter().collect::<String>().as_bytes());
    }
}

/// Notes who imports what, from which nodes tell the kinds that a deployment changes. A package counts as one file.
fn note_imports(bundled: &Bundled, origins: &mut Origins) {
    fn name_of(input: &str) -> Option<&str> {
        let file = file_of(input);
        paths::in_package(file).map(|(package, _)| package).or_else(|| is_own(file).then_some(file))
    }

    for (importer, input) in &bundled.inputs {
        let Some(name) = name_of(importer) else { continue };
        let imported = input.imports.iter().filter(|import| bundled.inputs.contains_key(&import.path));
        origins.note_imports(name, imported.filter_map(|import| name_of(&import.path)));
    }
}

/// An input with import attributes is named like `a.json with { type: 'json' }`.
fn file_of(input: &str) -> &str {
    input.split(" with {").next().unwrap_or_default()
}

/// For `tsc`, an import of "./a.js" means a.ts. esbuild takes a.js if that exists, although it may be an old output of `tsc`.
fn check_copies(esbuild: &Esbuild, bundled: &Bundled) -> Result<(), Mistake> {
    for (importer, input) in bundled.inputs.iter().filter(|(file, _)| is_own(file) && selection::is_typed(file)) {
        for import in input.imports.iter().filter(|import| is_own(&import.path) && !import.path.starts_with("../")) {
            let Some(stem) = import.path.strip_suffix(".js") else { continue };
            if esbuild.folder.join(format!("{stem}.ts")).is_file() {
                let message = format!("this import may mean {stem}.ts or {stem}.js; remove one of these files");
                return Err(mistake::at(place_of(esbuild, importer, import), message));
            }
        }
    }
    Ok(())
}

fn is_own(file: &str) -> bool {
    file != ENTRY && !file.starts_with("(disabled):") && !file.starts_with('<') && paths::in_package(file).is_none()
}

fn module(
    esbuild: &Esbuild,
    Bundled { code, map, inputs }: &Bundled,
    mappings: &[Mapping],
    mut origins: Origins,
) -> Option<Modules> {
    let (mut text, mut copied) = (String::with_capacity(code.len()), 0);
    let roots: BTreeSet<&str> = inputs.keys().filter_map(|file| paths::package_folder(file)).collect();
    let sources: Vec<_> = map.sources.iter().map(|file| source(esbuild, &roots, file)).collect();
    for mapping in mappings {
        push_without_paths(&mut text, code.get(copied..mapping.offset)?);
        let (file, has_lines) = *sources.get(mapping.source)?;
        copied = mapping.offset;
        let origin = Origin { file, position: has_lines.then_some((mapping.line, mapping.column)) };
        origins.mark(u32::try_from(text.len()).ok()?, origin);
    }
    push_without_paths(&mut text, &code[copied..]);
    Some(origins.with_code(&text))
}

/// The name of a source in the map, and whether its lines mean anything to the user. A package's own source map may
/// name any path. Where that leads depends on the machine, so outside the bundled packages only the file's name is kept.
fn source<'a>(esbuild: &Esbuild, roots: &BTreeSet<&str>, file: &'a str) -> (&'a str, bool) {
    let is_bundled = paths::package_folder(file).is_some_and(|root| roots.contains(root));
    match paths::in_package(file) {
        Some((_, path)) if is_bundled => (path, false),
        None if esbuild.folder.join(file).is_file() => (file, file.rsplit('.').next() != Some("json")),
        _ => (file.rsplit('/').next().unwrap_or_default(), false),
    }
}

/// esbuild names the function that loads a module of CommonJS after its path, as in `__commonJS({"../node_modules/a/b.js"(`.
fn push_without_paths(text: &mut String, mut code: &str) {
    while let Some((before, rest)) = code.split_once("({\"") {
        let path = rest.split('"').next().unwrap_or_default();
        let is_loader = before.trim_end_matches(|sign: char| sign.is_ascii_digit());
        let is_loader = is_loader.ends_with("__commonJS") || is_loader.ends_with("__esm");
        let name = paths::in_package(path).filter(|_| is_loader).map_or(path, |(_, name)| name);
        text.extend([before, "({\"", name]);
        code = &rest[path.len()..];
    }
    text.push_str(code);
}

/// The first complaint, at a place in the user's own files.
fn explain(esbuild: &Esbuild, entries: &[&str], complaints: &[Complaint]) -> Mistake {
    let is_in_own = |complaint: &&Complaint| complaint.place.as_ref().is_some_and(|place| is_own(&place.file));
    let Some(complaint) = complaints.iter().find(is_in_own).or(complaints.first()) else { return Mistake::default() };
    let message = match unresolved(complaint) {
        Some(module) if complaint.needs_node => format!("cannot import {module:?}: kinds have no modules of Node.js"),
        Some(module) if module.starts_with('.') => format!("there is no file {module:?}"),
        Some(module) => format!("cannot import {module:?}: no installed package and no path in tsconfig.json has it"),
        None => complaint.text.clone(),
    };
    let Some(place) = complaint.place.clone().filter(|place| place.file != ENTRY) else { return Mistake::new(message) };
    let Some((_, name)) = paths::in_package(&place.file) else {
        let source = esbuild.read(&place.file).unwrap_or_default();
        let line = source.lines().nth(place.line.saturating_sub(1) as usize).unwrap_or_default();
        let column = line.char_indices().take_while(|(at, _)| at + 1 < place.column as usize).count() as u32 + 1;
        return mistake::at(Some(Place { column, ..place }), message);
    };
    let external: Vec<&str> = complaints.iter().filter_map(unresolved).collect();
    let import = import_of(esbuild, entries, &external, &place.file);
    mistake::at(import, format!("{name}:{}: {message}", place.line))
}

fn unresolved(complaint: &Complaint) -> Option<&str> {
    complaint.text.strip_prefix("Could not resolve \"")?.strip_suffix('"')
}

/// The import in the user's files that leads to the file of a package. Only a bundle that succeeds tells who imports what, so
/// this one leaves out the modules that are missing.
fn import_of(esbuild: &Esbuild, entries: &[&str], external: &[&str], file: &str) -> Option<Place> {
    let Bundled { inputs, .. } = esbuild.run(entries, external).ok()?.ok()?;
    let (mut unread, mut seen) = (VecDeque::from([file]), BTreeSet::from([file]));
    while let Some(imported) = unread.pop_front() {
        for (importer, input) in &inputs {
            let Some(import) = input.imports.iter().find(|import| import.path == imported) else { continue };
            if is_own(importer) {
                return place_of(esbuild, importer, import);
            }
            unread.extend(seen.insert(importer.as_str()).then_some(importer.as_str()));
        }
    }
    None
}

fn place_of(esbuild: &Esbuild, importer: &str, import: &Import) -> Option<Place> {
    let (source, module) = (esbuild.read(importer)?, import.original.as_deref()?);
    let at = ['"', '\''].iter().find_map(|quote| source.find(&format!("{quote}{module}{quote}")));
    Some(mistake::place_at(importer, &source, at.unwrap_or(0)))
}
