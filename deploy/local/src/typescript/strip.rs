//! Turns TypeScript into JavaScript by replacing its types with spaces. Positions stay the same, so stack traces need no source
//! maps. Types are not checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::views::deployment_view::Mistake;
use parking_lot::Mutex;
use swc_common::errors::{DiagnosticBuilder, Emitter, HANDLER, Handler};
use swc_common::sync::Lrc;
use swc_common::{GLOBALS, Globals, SourceMap};
use swc_ts_fast_strip::{Options, operate};

use super::insertions::Insertions;
use super::mutations::{self, Mutation};
use super::{guards, mistake, rejections, selection};

/// The parser is recursive and unoptimized. Only the part of the stack that it uses takes memory.
const STACK_BYTES: usize = 512 << 20;
/// Limit on nested brackets, so that the parser's stack suffices.
const DEPTH_MAX: usize = 1000;
const MUTATION: &str = "which all entities share, so the command would fail. Change a copy, keep the value in the state, or \
    mark a deliberate cache with cache(…)";

/// Keeps the parser's first complaint, and its position in the source map.
#[derive(Clone, Default)]
struct First(Arc<Mutex<Option<(String, u32)>>>);

pub(super) fn strip(file: &str, source: &str) -> Result<String, Mistake> {
    check_depth(file, source)?;
    with_large_stack(file, source, parse)
}

/// Refuses a source file with a `reject` that has no effect.
pub(super) fn check_rejections(file: &str, source: &str) -> Result<(), Mistake> {
    if !source.contains("reject") || !source.contains("berth") || check_depth(file, source).is_err() {
        return Ok(());
    }
    with_large_stack(file, source, |file, source| {
        let unused = rejections::find_unused(source, selection::is_typed(file));
        unused.map_or(Ok(()), |(offset, message)| Err(at_offset(file, source, offset, message.to_owned())))
    })
}

/// The statements of these source files with which a command would change what a module holds. It skips files that cannot be parsed.
pub(super) fn find_mutations(files: &BTreeMap<String, String>) -> Vec<Mistake> {
    let mut files = files.clone();
    files.retain(|file, source| check_depth(file, source).is_ok());

    let search = move |_: &str, _: &str| {
        let parse = |(file, source)| Some(((file, source), rejections::parse(source, selection::is_typed(file))?));
        let all = files.iter().map(|(file, source)| (file.as_str(), source.as_str()));
        let (parsed, modules): (Vec<_>, Vec<_>) = all.filter_map(parse).unzip();
        let mistake = |Mutation { module, offset, variable }| {
            let (file, source) = parsed[module];
            at_offset(file, source, offset, format!("this changes {variable}, {MUTATION}"))
        };
        Ok(mutations::find(&modules).into_iter().map(mistake).collect())
    };
    with_large_stack("", "", search).unwrap_or_default()
}

/// The guards that a module needs. `is_own` tells whether the code at an offset is the user's own.
pub(super) fn find_guards(
    file: &str,
    code: &str,
    is_own: impl Fn(usize) -> bool + Send + 'static,
) -> Result<Insertions, Mistake> {
    check_depth(file, code)?;
    with_large_stack(file, code, move |file, code| {
        guards::find(file, code, &is_own).map_err(|(offset, message)| at_offset(file, code, offset, message))
    })
}

fn with_large_stack<T: Send + 'static>(
    file: &str,
    source: &str,
    parse: impl FnOnce(&str, &str) -> Result<T, Mistake> + Send + 'static,
) -> Result<T, Mistake> {
    let (name, text) = (file.to_owned(), source.to_owned());
    #[expect(clippy::disallowed_methods, reason = "needs a large stack, and runs in no simulation")]
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || parse(&name, &text));
    let thread = thread.map_err(|error| mistake::in_file(file, format!("cannot start the parser: {error}")))?;
    thread.join().unwrap_or_else(|_| Err(mistake::in_file(file, "the parser has failed on this file")))
}

fn parse(file: &str, source: &str) -> Result<String, Mistake> {
    let (map, first) = (Lrc::new(SourceMap::default()), First::default());
    let handler = Handler::with_emitter(false, false, Box::new(first.clone()));
    let options = Options { module: Some(true), ..Options::default() };
    let run = || HANDLER.set(&handler, || operate(&map, &handler, source.to_owned(), options));
    GLOBALS.set(&Globals::new(), run).map(|output| output.code).map_err(|error| match first.0.lock().take() {
        // The positions in a map's first file begin at 1.
        Some((message, position)) => at_offset(file, source, position.saturating_sub(1) as usize, explained(message)),
        None => mistake::in_file(file, error.message),
    })
}

/// Adds the remedy to the complaints about syntax that is more than a type.
fn explained(message: String) -> String {
    let Some(syntax) = message.strip_suffix(" is not supported in strip-only mode") else { return message };
    let remedy = match syntax.trim_start_matches("TypeScript ") {
        "enum" => "use a union of strings",
        "parameter property" => "assign a declared field in the constructor",
        _ => "use import and export",
    };
    format!(
        "{syntax} is not supported, because Berth only removes types; {remedy}, or run `npm install --save-dev esbuild`"
    )
}

/// Brackets in strings and comments count too, which matters only if a thousand of them stay open.
fn check_depth(file: &str, source: &str) -> Result<(), Mistake> {
    let mut depth = 0_usize;
    for (offset, byte) in source.bytes().enumerate() {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(at_offset(file, source, offset, format!("more than {DEPTH_MAX} brackets are open here")));
        }
    }
    Ok(())
}

fn at_offset(file: &str, source: &str, offset: usize, message: String) -> Mistake {
    mistake::at(Some(mistake::place_at(file, source, offset)), message)
}

impl Emitter for First {
    fn emit(&mut self, diagnostic: &mut DiagnosticBuilder<'_>) {
        let position = diagnostic.span.primary_span().map_or(0, |span| span.lo.0);
        self.0.lock().get_or_insert_with(|| (diagnostic.message(), position));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_become_spaces() {
        let source = "type Größe = 1;\nexport const a: Größe = f<Größe>(b!) as 1;";
        assert_eq!(strip("a.ts", source).unwrap(), ";              \nexport const a        = f       (b )     ;");
    }

    #[test]
    fn mistakes_have_their_position() {
        let nested = |depth| format!("{}1{}", "(".repeat(depth), ")".repeat(depth));
        assert!(strip("a.ts", &nested(DEPTH_MAX)).is_ok());
        for (source, start) in [
            ("// ä\nconst ö = ;", "a.ts:2:11: Expression expected"),
            (
                "\n  enum Size { Small }",
                "a.ts:2:3: TypeScript enum is not supported, because Berth only removes types; use",
            ),
            ("class A { constructor(private b) {} }", "a.ts:1:31: TypeScript parameter property"),
            ("const a = 1;\nconst b = `", "a.ts:2:"),
            (&nested(100_000), "a.ts:1:1001: more than 1000 brackets"),
        ] {
            let text = strip("a.ts", source).unwrap_err().to_string();
            assert!(text.starts_with(start), "{text}");
        }
    }
}
