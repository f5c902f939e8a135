//! Finds the modules that scripts import: the built-in ones by name, and those of the deployment by relative path.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rquickjs::loader::{ImportAttributes, Loader, Resolver};
use rquickjs::{Ctx, Error, Exception, Module, Object};

use berth_node_entity::script::{Code, Imports, Modules, Origins, Place};

use crate::bundle::Bundle;
use crate::failures::place_in;
use crate::{imports, variables};

const BUILT_IN: &[(&str, &str)] = &[
    ("berth", include_str!("../js/berth.js")),
    ("berth/advice", include_str!("../js/advice.js")),
    ("berth/cloning", include_str!("../js/cloning.js")),
    ("berth/console", include_str!("../js/console.js")),
    ("berth/dates", include_str!("../js/dates.js")),
    ("berth/decimal", include_str!("../js/decimal.js")),
    ("berth/defaults", include_str!("../js/defaults.js")),
    ("berth/definition", include_str!("../js/definition.js")),
    ("berth/drafts", include_str!("../js/drafts.js")),
    ("berth/encoding", include_str!("../js/encoding.js")),
    ("berth/family", include_str!("../js/family.js")),
    ("berth/globals", include_str!("../js/globals.js")),
    ("berth/intl", include_str!("../js/intl.js")),
    ("berth/judging", include_str!("../js/judging.js")),
    ("berth/locale", include_str!("../js/locale.js")),
    ("berth/numbers", include_str!("../js/numbers.js")),
    ("berth/parsing", include_str!("../js/parsing.js")),
    ("berth/refinements", include_str!("../js/refinements.js")),
    ("berth/regions", include_str!("../js/regions.js")),
    ("berth/runtime", include_str!("../js/runtime.js")),
    ("berth/sealing", include_str!("../js/sealing.js")),
    ("berth/shapes", include_str!("../js/shapes.js")),
    ("berth/shared", include_str!("../js/shared.js")),
    ("berth/sorting", include_str!("../js/sorting.js")),
    ("berth/spellings", include_str!("../js/spellings.js")),
    ("berth/standard", include_str!("../js/standard.js")),
    ("berth/strict", include_str!("../js/strict.js")),
    ("berth/url", include_str!("../js/url.js")),
    ("berth/variables", include_str!("../js/variables.js")),
    ("berth/web", include_str!("../js/web.js")),
];

/// The name of the module that imports all others.
pub(crate) const ENTRY: &str = "berth/entry";

/// The statement of the module "berth" that release 0.3.0 lacks.
const NEWER_EXPORTS: &str = r#"export { decimal } from "berth/decimal";"#;

/// The statement that only strict deployments have.
const STRICT_EXPORTS: &str = "export const cache = (value) => markCache(value);";

const NEEDS_ESBUILD: &str = "run `npm install --save-dev esbuild` in the project";

/// The text of all modules by name, the origins of a bundle among them, and the imports that have been resolved so far.
#[derive(Clone)]
pub(crate) struct Sources(Arc<Modules>, Option<Arc<Bundle>>, Arc<Mutex<Imports>>);

/// Loads the user's modules with a last statement that [declares their variables](variables).
pub(crate) struct Declaring(pub(crate) Sources);

impl Sources {
    pub(crate) fn new(modules: &Modules) -> Self {
        let mut all = modules.clone();
        all.extend(BUILT_IN.iter().map(|(name, source)| ((*name).to_owned(), (*source).to_owned())));
        let imports = modules.keys().map(|name| (name.clone(), BTreeSet::new())).collect();
        Self(Arc::new(all), Bundle::of(modules).map(Arc::new), Arc::new(Mutex::new(imports)))
    }

    /// Leaves out the exports that the rules of the deployment do not have.
    pub(crate) fn of(code: &Code) -> Self {
        let mut sources = Self::new(&code.modules);
        for (exports, is_offered) in [(NEWER_EXPORTS, code.is_uniform()), (STRICT_EXPORTS, code.is_strict_project())] {
            if !is_offered && let Some(berth) = Arc::make_mut(&mut sources.0).get_mut("berth") {
                *berth = berth.replace(exports, "");
            }
        }
        sources
    }

    /// The text, with each position in a bundle replaced by its origin.
    pub(crate) fn unbundled(&self, text: &str) -> String {
        self.1.as_ref().map_or_else(|| text.to_owned(), |bundle| bundle.unbundled(text))
    }

    /// `None` for a place in a package.
    fn own(&self, place: &Place) -> Option<Place> {
        place_in(&self.unbundled(&format!("at f ({place})")))
    }

    /// The place of the import that QuickJS's message about a missing export refers to. It names only the exporting module.
    pub(crate) fn place_of_missing_export(&self, message: &str) -> Option<Place> {
        let (name, module) = message.split_once("Could not find export '")?.1.split_once("' in module '")?;
        let module = module.trim_end_matches('\'');
        self.0.iter().filter(|(file, _)| !is_built_in(file)).find_map(|(file, source)| {
            source.match_indices("import").chain(source.match_indices("export")).find_map(|(start, _)| {
                let (names, rest) = source[start..].split_once(['"', '\''])?;
                let specifier = rest.split(['"', '\'']).next()?;
                let is_word = |at: &usize| {
                    !names[..*at].ends_with(is_in_name) && !names[at + name.len()..].starts_with(is_in_name)
                };
                let found = names.match_indices(name).map(|(at, _)| at).find(is_word);
                let at = found.or((name == "default").then_some(0))?;
                (self.find(file, specifier)? == module).then(|| self.own(&place_at(file, source, start + at)))?
            })
        })
    }

    /// The place of a call of `kind`. Its stack has the last name in the call's argument, which is often many lines below.
    pub(crate) fn call_of_kind(&self, stack: &str) -> Option<Place> {
        let call = || {
            let last = place_in(stack)?;
            let source = self.0.get(&last.file)?;
            let is_call = |at: &usize| {
                // A bundler numbers the names of imports, and stripped type arguments leave spaces.
                let rest = source[at + "kind".len()..].trim_start_matches(|sign: char| sign.is_ascii_digit());
                let argument = rest.trim_start().strip_prefix('(');
                argument.is_some_and(|argument| !argument.starts_with(')')) && !source[..*at].ends_with(is_in_name)
            };
            let calls = source.match_indices("kind").map(|(at, _)| at).filter(is_call);
            let places = calls.map(|at| place_at(&last.file, source, at));
            self.own(&places.take_while(|call| (call.line, call.column) <= (last.line, last.column)).last()?)
        };
        let last = place_in(&self.unbundled(stack))?;
        Some(call().filter(|call| call.file == last.file).unwrap_or(last))
    }

    /// The files on which each kind depends, as JSON, with `null` if they are not known. `stacks` are those of the calls of
    /// `kind`. All modules must have been evaluated.
    pub(crate) fn files_of_kinds(&self, stacks: &[String]) -> String {
        let own = self.0.iter().filter(|(name, _)| !is_built_in(name));
        let own: Modules = own.map(|(name, source)| (name.clone(), source.clone())).collect();
        let imports = if self.1.is_some() { Origins::imports_of(&own) } else { Some(self.2.lock().clone()) };
        let imports = imports.unwrap_or_default();

        let callers_in = |stack: &String| -> BTreeSet<String> {
            let stack = self.unbundled(stack);
            let files = stack.lines().filter_map(place_in).map(|place| place.file);
            files.filter(|file| imports.contains_key(file)).collect()
        };
        let callers: Vec<_> = stacks.iter().map(callers_in).collect();
        serde_json::json!(imports::files_of_kinds(&imports, &callers)).to_string()
    }

    fn find(&self, base: &str, specifier: &str) -> Option<String> {
        if !specifier.starts_with("./") && !specifier.starts_with("../") {
            let may_import = base == ENTRY || is_built_in(specifier);
            return (may_import && self.0.contains_key(specifier)).then(|| specifier.to_owned());
        }
        let mut path: Vec<&str> = base.split('/').collect();
        path.pop();
        for step in specifier.split('/') {
            match step {
                "." | "" => {}
                ".." => drop(path.pop()?),
                name => path.push(name),
            }
        }
        let path = path.join("/");
        let stem = path.strip_suffix(".js").or(path.strip_suffix(".mjs")).unwrap_or(&path);
        let candidates = [".ts", ".js", ".mts", "/index.ts", "/index.js"].map(|ending| format!("{stem}{ending}"));
        [path.clone()].into_iter().chain(candidates).find(|name| self.0.contains_key(name) && !is_built_in(name))
    }
}

impl Resolver for Sources {
    fn resolve<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        base: &str,
        name: &str,
        _: Option<ImportAttributes<'js>>,
    ) -> rquickjs::Result<String> {
        if let Some(found) = self.find(base, name) {
            if let Some(imported) = self.2.lock().get_mut(base).filter(|_| !is_built_in(&found)) {
                imported.insert(found.clone());
            }
            return Ok(found);
        }
        let depth = base.matches('/').count();
        let is_data = name.rsplit_once('.').is_some_and(|(_, ending)| ending == "json");
        let message = match name.starts_with('.') {
            _ if name.starts_with("berth/") => format!("cannot import {name:?} here"),
            _ if self.1.is_some() => format!("cannot import {name:?}, because the bundle does not have it"),
            true if is_data => format!("cannot import {name:?}: for JSON files, {NEEDS_ESBUILD}"),
            true if name.matches("../").count() > depth => {
                format!("cannot import {name:?}: for files outside the folder of kinds, {NEEDS_ESBUILD}")
            }
            true => format!("there is no file {name:?} among those of the kinds"),
            false => format!("cannot import {name:?}: for packages and path aliases, {NEEDS_ESBUILD}"),
        };
        let exception = Exception::from_message(ctx.clone(), &message)?;
        if let Some(source) = self.0.get(base) {
            let at = ['"', '\''].iter().find_map(|quote| source.find(&format!("{quote}{name}{quote}")));
            exception.as_object().set("stack", format!("    at {}\n", place_at(base, source, at.unwrap_or(0))))?;
        }
        Err(exception.throw())
    }
}

impl Loader for Sources {
    fn load<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        name: &str,
        _: Option<ImportAttributes<'js>>,
    ) -> rquickjs::Result<Module<'js>> {
        Module::declare(ctx.clone(), name, self.0.get(name).ok_or_else(|| Error::new_loading(name))?.as_str())
    }
}

impl Loader for Declaring {
    fn load<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        name: &str,
        attributes: Option<ImportAttributes<'js>>,
    ) -> rquickjs::Result<Module<'js>> {
        let Sources(modules, bundle, _) = &self.0;
        let Some(source) = modules.get(name).filter(|_| !is_built_in(name)) else {
            return self.0.load(ctx, name, attributes);
        };
        let bundle = bundle.as_ref().filter(|_| name == Origins::BUNDLE);
        let parts = bundle.map_or_else(|| vec![source.as_str()], |bundle| bundle.own_parts(source));
        Module::declare(ctx.clone(), name, source.clone() + &variables::declaration(parts))
    }
}

/// Evaluates a built-in module that few scripts need, and returns its exports.
pub(crate) fn evaluate(ctx: Ctx<'_>, name: String) -> rquickjs::Result<Object<'_>> {
    let (_, source) = BUILT_IN.iter().find(|(known, _)| *known == name).ok_or_else(|| Error::new_loading(&name))?;
    let (module, evaluated) = Module::declare(ctx, name, *source)?.eval()?;
    // None of them awaits anything.
    evaluated.result::<()>().unwrap_or(Err(Error::WouldBlock))?;
    module.namespace()
}

/// Files of users have an ending, so they are not taken for built-in even in a folder named `berth`.
pub(crate) fn is_built_in(name: &str) -> bool {
    name == "berth" || (name.starts_with("berth/") && !name.contains('.'))
}

fn is_in_name(sign: char) -> bool {
    sign.is_alphanumeric() || "_$".contains(sign)
}

fn place_at(file: &str, source: &str, at: usize) -> Place {
    let before = &source[..at];
    let start = before.rsplit('\n').next().unwrap_or_default();
    // A place in a bundle counts bytes, as those of QuickJS do.
    let column = 1 + if file == Origins::BUNDLE { start.len() } else { start.chars().count() };
    Place { file: file.to_owned(), line: before.matches('\n').count() as u32 + 1, column: column as u32 }
}
