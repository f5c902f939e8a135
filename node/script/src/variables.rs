//! Lets `js/variables.js` see the variables of the user's own modules, which nothing outside a module can reach. Each module gets a
//! last statement that hands over a reader for each of them. Pure.
//!
//! The names come from a search of the text, and not from a parser. A name too many is harmless, because its reader throws.

use std::collections::BTreeSet;
use std::fmt::Write;

/// Limit on the names of one module, because each takes time to load.
const NAMES_MAX: usize = 4096;
/// A reader with one of these names would be a syntax error.
const RESERVED: &str = "arguments await break case catch class const continue debugger default delete do else enum export extends \
    false finally for function if implements import in instanceof interface let new null package private protected public return \
    static super switch this throw true try typeof var void while with yield";

/// The statement for a module with these parts.
pub(crate) fn declaration<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    let names: BTreeSet<&str> = parts.into_iter().flat_map(names_in).collect();
    let usable = names.into_iter().filter(|name| !RESERVED.split(' ').any(|word| word == *name));
    let readers = usable.take(NAMES_MAX).fold(String::new(), |mut readers, name| {
        let _ = write!(readers, "[\"{name}\",()=>{name}],");
        readers
    });
    format!("\n;import{{declare as berth$declare}}from\"berth/variables\";berth$declare([{readers}]);")
}

/// Those after `const`, `let` and `var`, and those between a comma and `=`.
fn names_in(source: &str) -> impl Iterator<Item = &str> {
    let after = move |mark: &'static str| {
        source.match_indices(mark).map(move |(at, _)| leading_name(source[at + mark.len()..].trim_start()))
    };
    let is_assigned = |rest: &str| rest.trim_start().strip_prefix('=').is_some_and(|it| !it.starts_with(['=', '>']));
    let further = after(",").filter(move |(_, rest)| is_assigned(rest));
    let all = ["const ", "let ", "var "].into_iter().flat_map(after).chain(further);
    all.map(|(name, _)| name).filter(|name| name.starts_with(|sign: char| !sign.is_ascii_digit()))
}

/// Also returns the rest.
fn leading_name(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"_$".contains(byte)).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_usable_names_get_readers() {
        let source =
            "const wallet = {}, b$ = [f(x, y => 1, z == 2)]; // let in, let 3d, let é\nlet  é1, _c   = 1;var d";
        let readers = r#"([["_c",()=>_c],["b$",()=>b$],["d",()=>d],["wallet",()=>wallet],]);"#;
        assert!(declaration([source]).ends_with(readers), "{}", declaration([source]));
    }
}
