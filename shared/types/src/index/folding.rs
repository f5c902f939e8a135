//! Removes the differences between texts that a search ignores. No row stores a folded text, so these rules may improve. Pure.

use icu_properties::CodePointSetData;
use icu_properties::props::DefaultIgnorableCodePoint;
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

const GRAVE: char = '\u{300}';
const ACUTE: char = '\u{301}';
/// `İ` decomposes to `I` and this.
const DOT_ABOVE: char = '\u{307}';
const DIAERESIS: char = '\u{308}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Folding {
    /// That of `has`: case and the Unicode form.
    Case,
    /// That of `search`: also accents, apostrophes, invisible characters, and the shapes of dashes and quotation marks.
    Spelling,
}

impl Folding {
    /// The result is composed, so that no search ends between a letter and a mark that counts.
    pub(super) fn apply(self, text: &str) -> String {
        match self {
            _ if text.is_ascii() && self.only_lowers(text) => text.to_ascii_lowercase(),
            Self::Case => without_case(text.chars()).nfc().collect(),
            // Before the decomposition, which turns `´` into a space and an accent.
            Self::Spelling => {
                without_accents(&without_case(text.chars().filter(|it| !is_left_out(*it)))).nfc().collect()
            }
        }
    }

    /// True if folding this text in ASCII changes nothing but its case.
    pub(super) fn only_lowers(self, text: &str) -> bool {
        self == Self::Case || !text.contains(['\'', '`'])
    }
}

/// The result is decomposed. The way through upper case makes `ß` equal to `ss`, and `ς` to `σ`.
fn without_case(text: impl Iterator<Item = char>) -> String {
    let mut folded = String::new();
    for character in text.nfkd() {
        match character {
            _ if character.is_ascii() => folded.push(character.to_ascii_lowercase()),
            DOT_ABOVE if folded.ends_with('i') => {}
            _ => folded.extend(character.to_lowercase().flat_map(char::to_uppercase).flat_map(char::to_lowercase)),
        }
    }
    folded
}

/// Takes a decomposed text in lower case.
fn without_accents(text: &str) -> String {
    let (mut plain, mut letter) = (String::with_capacity(text.len()), ' ');
    for character in text.chars() {
        if !is_combining_mark(character) {
            letter = character;
        } else if is_accent(character, letter) {
            continue;
        }

        match as_typed(character) {
            Some(typed) => plain.push_str(typed),
            None => plain.push(character),
        }
    }
    plain
}

/// True if people commonly write the letter without this mark. That does not hold for the vowel signs of Indic scripts, the tones
/// of Thai or the voicing marks of kana, without which a word is another one.
fn is_accent(mark: char, letter: char) -> bool {
    match (letter, mark) {
        // Cyrillic has marks of stress, and `ё` is often written as `е`. But `й`, `ї` and `ѓ` are letters of their own.
        ('г' | 'к', ACUTE) => false,
        ('\u{400}'..='\u{52f}', _) => matches!((letter, mark), (_, GRAVE | ACUTE) | ('е', DIAERESIS)),
        // The accents of Latin and Greek, the points of Hebrew, and the vowels and hamzas of Arabic.
        _ => matches!(mark, '\u{300}'..='\u{36f}' | '\u{591}'..='\u{5c7}' | '\u{64b}'..='\u{65f}' | '\u{670}'),
    }
}

/// True for the characters that serve as apostrophes, the stroke that stretches an Arabic word, and the characters
/// that are never shown, such as joiners, marks of direction and the soft hyphen.
fn is_left_out(character: char) -> bool {
    matches!(character, '\'' | '`' | '´' | '‘' | '’' | '‛' | 'ʻ' | 'ʼ' | '′' | '＇' | '\u{640}')
        || (!character.is_ascii() && CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(character))
}

/// The letters and punctuation for which a keyboard has a plain form, although Unicode does not decompose them.
fn as_typed(character: char) -> Option<&'static str> {
    Some(match character {
        'æ' => "ae",
        'đ' | 'ð' => "d",
        'ħ' => "h",
        'ł' => "l",
        'ŋ' => "n",
        'ø' => "o",
        'œ' => "oe",
        'ŧ' => "t",
        'þ' => "th",
        // Persian and Arabic keyboards write yeh and kaf with different code points.
        '\u{649}' | '\u{6cc}' => "\u{64a}",
        '\u{6a9}' => "\u{643}",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "-",
        '“' | '”' | '„' | '«' | '»' => "\"",
        _ => return None,
    })
}
