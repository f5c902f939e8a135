//! Configures the `jsonschema` library, so that each single keyword takes about linear time. Pure.

use std::sync::LazyLock;

use berth_types::decimal;
use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, PatternCache, PatternOptions, ValidationError, ValidationOptions, Validator};
use serde_json::{Value, json};

use super::{decimals, has_member, unique_items};

/// Limit on the named groups and look-behinds in a text of the format `regex`. The library compares all names with each other.
const REGEX_GROUPS_MAX: usize = 100;

/// The settings for one schema and all of its parts.
pub(super) struct Library {
    checks_formats: bool,
    /// True if the schema may choose its own vocabularies. Only the library knows whether `uniqueItems` is in them.
    has_own_dialect: bool,
    /// Lets the parts reuse the patterns that were compiled for the whole.
    patterns: PatternCache,
}

impl Library {
    pub(super) fn new(schema: &Value) -> Self {
        let chooses_vocabularies = |name: &str, says: &Value| {
            name == "$vocabulary" || (name == "$schema" && says.as_str().is_some_and(|uri| uri.contains("/meta/")))
        };
        let has_own_dialect = has_member(schema, &chooses_vocabularies);
        Self { checks_formats: false, has_own_dialect, patterns: PatternCache::new() }
    }

    pub(super) fn with_formats(self) -> Self {
        Self { checks_formats: true, ..self }
    }

    pub(super) fn options(&self) -> ValidationOptions<'static> {
        let mut options = jsonschema::options()
            .with_draft(Draft::Draft202012)
            .should_validate_formats(self.checks_formats)
            // This engine takes linear time for every pattern.
            .with_pattern_options(PatternOptions::regex())
            .with_pattern_cache(self.patterns.clone());
        if self.checks_formats {
            options = options.should_ignore_unknown_formats(true).with_format("regex", is_regex);
            options = options.with_format("email", is_email).with_format("date-time", is_date_time);
        }
        for bound in [decimal::MINIMUM, decimal::MAXIMUM] {
            options = options.with_keyword(bound, move |all, _, _| Ok(Box::new(decimals::Bound::new(bound, all))));
        }
        if self.has_own_dialect {
            return options;
        }
        options.with_keyword("uniqueItems", |_, says, _| Ok(Box::new(unique_items::Keyword { is_on: says == true })))
    }
}

/// Says why a schema does not compile. The library calls a pattern invalid even if only our engine lacks its syntax.
pub(super) fn compile_error(error: &ValidationError<'_>) -> String {
    let is_pattern = matches!(error.kind(), ValidationErrorKind::Format { format } if format == "regex");
    let Some(pattern) = error.instance().as_str().filter(|_| is_pattern) else { return error.to_string() };

    let unescaped = pattern.replace(r"\\", "_").replace(r"\(", "_");
    let feature = if ["(?=", "(?!", "(?<=", "(?<!"].iter().any(|opening| unescaped.contains(opening)) {
        "look-ahead or look-behind"
    } else if unescaped.split('\\').skip(1).any(|rest| rest.starts_with(|first| matches!(first, '1'..='9' | 'k'))) {
        "a backreference"
    } else {
        return error.to_string();
    };
    format!(
        "the pattern {pattern:?} uses {feature}, which Berth does not support, because it matches in linear time; \
         check that rule in decide"
    )
}

fn is_regex(text: &str) -> bool {
    static SYNTAX: Syntax = LazyLock::new(|| syntax("regex"));
    text.matches("(?<").count() <= REGEX_GROUPS_MAX && has_syntax(&SYNTAX, text)
}

/// One bare address. The library also takes any text before `<a@b.com>`, with line breaks too.
fn is_email(text: &str) -> bool {
    static SYNTAX: Syntax = LazyLock::new(|| syntax("email"));
    !text.contains(|sign: char| sign.is_whitespace() || sign.is_control() || "<>".contains(sign))
        && has_syntax(&SYNTAX, text)
}

/// Only the forms that `Date.parse` reads: upper case, no leap second, and at most nanoseconds.
pub(crate) fn is_date_time(text: &str) -> bool {
    static SYNTAX: Syntax = LazyLock::new(|| syntax("date-time"));
    let digits = text.split_once('.').map_or(0, |(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count());
    !text.contains(['t', 'z']) && text.get(17..19) != Some("60") && digits <= 9 && has_syntax(&SYNTAX, text)
}

/// The library's own check of a format.
type Syntax = LazyLock<Option<Validator>>;

fn syntax(format: &str) -> Option<Validator> {
    jsonschema::options().should_validate_formats(true).build(&json!({ "format": format })).ok()
}

fn has_syntax(syntax: &Syntax, text: &str) -> bool {
    syntax.as_ref().is_some_and(|syntax| syntax.is_valid(&text.into()))
}
