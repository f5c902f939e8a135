//! The operator `has`: a search for words in an encoded text, ignoring case and the Unicode form. Accents count. Pure.

use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

use super::{TEXT_BYTES_MAX, Value};

/// `İ` decomposes to `I` and this.
const DOT_ABOVE: char = '\u{307}';

/// The words of a search, folded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words(Vec<String>);

impl Words {
    /// Splits a text at white space.
    pub(super) fn new(text: &str) -> Self {
        Self(fold(text).split_whitespace().map(str::to_owned).collect())
    }

    /// True if the text contains each word, also as a part of a longer one.
    pub fn are_in_text(&self, text: &str) -> bool {
        self.are_in_folded(&fold(text))
    }

    /// Like [`Self::are_in`], but also true for a text that was cut, whose rest may have the words.
    pub(super) fn may_be_in(&self, value: &[u8]) -> bool {
        Value::is_cut_text(value) || self.are_in(value)
    }

    /// Like [`Self::are_in_text`], for as much of a text as its encoded value has.
    pub(super) fn are_in(&self, value: &[u8]) -> bool {
        let mut buffer = [0; TEXT_BYTES_MAX];
        let Some(text) = Value::text_into(value, &mut buffer) else { return false };
        let folded;
        let mut text: &str = if text.is_ascii() {
            text.make_ascii_lowercase();
            text
        } else {
            folded = fold(text);
            &folded
        };
        if Value::is_cut_text(value) {
            // The last letter may have an accent behind the cut, and is then another one.
            text = &text[..text.rfind(|character| !is_combining_mark(character)).unwrap_or(0)];
        }
        self.are_in_folded(text)
    }

    fn are_in_folded(&self, text: &str) -> bool {
        self.0.iter().all(|word| text.contains(word.as_str()))
    }
}

/// Decomposes a text, removes its case, and composes it again, so that no search ends between a letter and its accent. The way
/// through upper case makes `ß` equal to `ss`, and `ς` to `σ`.
fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = String::with_capacity(text.len());
    for character in text.nfkd() {
        match character {
            _ if character.is_ascii() => folded.push(character.to_ascii_lowercase()),
            DOT_ABOVE if folded.ends_with('i') => {}
            _ => folded.extend(character.to_lowercase().flat_map(char::to_uppercase).flat_map(char::to_lowercase)),
        }
    }
    folded.nfc().collect()
}
