//! The operators `has` and `search`, which look for words in an encoded text. They differ only in their [`Folding`]. Pure.

use unicode_normalization::char::is_combining_mark;

use super::folding::Folding;
use super::{TEXT_BYTES_MAX, Value};

/// The words of a search, folded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words {
    words: Vec<String>,
    folding: Folding,
}

impl Words {
    /// Splits a text at white space.
    pub(super) fn new(text: &str, folding: Folding) -> Self {
        Self { words: folding.apply(text).split_whitespace().map(str::to_owned).collect(), folding }
    }

    /// True if the text contains each word, also as a part of a longer one.
    pub fn are_in_text(&self, text: &str) -> bool {
        self.are_in_folded(&self.folding.apply(text))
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
        let mut text: &str = if text.is_ascii() && self.folding.only_lowers(text) {
            text.make_ascii_lowercase();
            text
        } else {
            folded = self.folding.apply(text);
            &folded
        };
        if Value::is_cut_text(value) {
            // The last letter may have an accent behind the cut, and is then another one.
            text = &text[..text.rfind(|character| !is_combining_mark(character)).unwrap_or(0)];
        }
        self.are_in_folded(text)
    }

    fn are_in_folded(&self, text: &str) -> bool {
        self.words.iter().all(|word| text.contains(word.as_str()))
    }
}
