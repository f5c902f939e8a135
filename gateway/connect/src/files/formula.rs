//! Keeps spreadsheets from running the text of a cell as a formula, by an apostrophe in front of it. Reading removes exactly the
//! apostrophes that writing has added. Pure.
//!
//! A spreadsheet that expects semicolons or tabs ignores the quotes of a file with commas. A cell may therefore also begin after any
//! such character or line break inside a text.

use std::borrow::Cow;

const BREAKS: [char; 4] = [';', '\t', '\r', '\n'];
/// Some East Asian versions of Excel also accept the full-width forms.
const SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

pub(super) fn escape(text: &str) -> Cow<'_, str> {
    if !pieces(text).any(|(_, is_dangerous)| is_dangerous) {
        return Cow::Borrowed(text);
    }
    pieces(text).flat_map(|(piece, is_dangerous)| [if is_dangerous { "'" } else { "" }, piece]).collect()
}

pub(super) fn unescape(text: &str) -> Cow<'_, str> {
    if !text.contains('\'') {
        return Cow::Borrowed(text);
    }
    let bare = |(piece, is_dangerous)| str::strip_prefix(piece, '\'').filter(|_| is_dangerous).unwrap_or(piece);
    pieces(text).map(bare).collect()
}

/// Splits a text wherever a cell may begin. Apostrophes in front of a piece do not change whether it is dangerous, which makes
/// escaping reversible.
fn pieces(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split_inclusive(BREAKS).enumerate().map(|(index, piece)| {
        let begins_with_control = index == 0 && piece.trim_start_matches('\'').starts_with(['\t', '\r']);
        let is_ignored = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '\'' | '"' | '\u{feff}');
        (piece, begins_with_control || piece.trim_start_matches(is_ignored).starts_with(SIGNS))
    })
}
