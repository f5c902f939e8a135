//! Writes text from schemas into source code. All such text passes through here, so that none of it can become code. Pure.

/// A string literal of TypeScript.
pub(crate) fn literal(text: &str) -> String {
    escaped(text, |code| format!("\\u{{{code:x}}}"))
}

/// A string literal of Python or Go.
pub(super) fn quoted(text: &str) -> String {
    escaped(text, |code| format!("\\U{code:08x}"))
}

/// Escapes everything but printable ASCII, letters and digits.
fn escaped(text: &str, escape: fn(u32) -> String) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            ' '..='~' => out.push(character),
            _ if character.is_alphanumeric() => out.push(character),
            _ => out += &escape(character.into()),
        }
    }
    out + "\""
}

/// The name of a property, quoted unless it is a plain identifier.
pub(crate) fn property(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
    if is_plain { name.to_owned() } else { literal(name) }
}

/// The name of a type in Pascal case. It begins with a capital letter, so it is no keyword.
pub(crate) fn type_name(words: &str) -> String {
    let mut name = String::new();
    for word in words.split(|character: char| !character.is_ascii_alphanumeric()).filter(|word| !word.is_empty()) {
        name.push_str(&word[..1].to_ascii_uppercase());
        name.push_str(&word[1..]);
    }
    if name.starts_with(|first: char| first.is_ascii_uppercase()) { name } else { format!("Type{name}") }
}

/// A name in snake case, which may be empty or begin with a digit.
pub(super) fn snake_case(words: &str) -> String {
    let (mut name, mut previous) = (String::new(), '_');
    for character in words.chars() {
        let is_boundary =
            !previous.is_ascii_alphanumeric() || (character.is_ascii_uppercase() && !previous.is_ascii_uppercase());
        if character.is_ascii_alphanumeric() {
            name.extend((is_boundary && !name.is_empty()).then_some('_'));
            name.push(character.to_ascii_lowercase());
        }
        previous = character;
    }
    name
}

/// The lines of a text for a comment, without characters that could end it or make it look like code to its reader.
pub(crate) fn lines(text: &str) -> Vec<String> {
    let is_hidden = |character: char| {
        character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
    };
    text.trim().lines().map(|line| line.replace(is_hidden, " ")).collect()
}

/// A documentation comment of TypeScript with its line break, or nothing for blank text.
pub(super) fn comment(text: &str, indent: &str) -> String {
    // The compiler obeys directives such as `@ts-ignore` in comments.
    let safe = |line: String| line.replace("*/", "*\\/").replace("@ts-", "\\@ts-");
    match &lines(text).into_iter().map(safe).collect::<Vec<_>>()[..] {
        [] => String::new(),
        [line] => format!("{indent}/** {line} */\n"),
        lines => {
            let lines = lines.iter().map(|line| format!("{indent} * {line}").trim_end().to_owned() + "\n");
            format!("{indent}/**\n{}{indent} */\n", lines.collect::<String>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_end_its_literal_or_comment() {
        assert_eq!(literal("a\"\\\n\u{2028}ü"), r#""a\"\\\u{a}\u{2028}ü""#);
        assert_eq!((property("a_1"), property("1a"), property("")), ("a_1".into(), "\"1a\"".into(), "\"\"".into()));
        assert_eq!(comment("**// x\r@ts-ignore*", ""), "/** **\\// x \\@ts-ignore* */\n");
        assert_eq!(comment("a*\n\n/b", "  "), "  /**\n   * a*\n   *\n   * /b\n   */\n");
        assert_eq!(comment(" \n", ""), "");
    }

    #[test]
    fn names_of_types_are_identifiers() {
        assert_eq!(type_name("berth-consumer Map<u8, é>"), "BerthConsumerMapU8");
        assert_eq!((type_name("1 a"), type_name("")), ("Type1A".into(), "Type".into()));
    }
}
