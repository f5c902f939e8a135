//! Reads records from JSON text: one value per line, the items of one array, or indented values that follow each other.

use std::io::BufRead;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::text::{self, Defect, Input, Line, Lines, Text};
use super::{Error, Flaw, RECORD_BYTES_MAX, Row};

pub(super) enum Reader {
    Lines(Lines<Input>),
    Items(Items),
}

impl Reader {
    pub(super) fn new(text: Text) -> Self {
        let mut lines = text.head().split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii);
        let first = lines.find(|line| !line.is_empty()).unwrap_or_default();
        let has_more = lines.any(|line| !line.is_empty());
        let is_first_of_many = has_more && serde_json::from_slice::<IgnoredAny>(first).is_ok();
        let expected = match first {
            [b'[', ..] if !is_first_of_many => Expected::Opening,
            b"{" => Expected::Values,
            _ => return Self::Lines(Lines::new(text.into_input())),
        };
        Self::Items(Items { input: text.into_input(), expected, line: 1, previous: 0, count: 0 })
    }

    /// Returns the next record whose number is at least `first`.
    pub(super) fn next(&mut self, first: u64) -> Result<Option<Row>, Error> {
        match self {
            Self::Lines(lines) => {
                while let Some(Line { number: line, text, defect }) = lines.next()? {
                    if line >= first && (defect.is_some() || !text.trim().is_empty()) {
                        let value = match defect {
                            Some(defect) => Err(defect.flaw(text)),
                            None => serde_json::from_str(text).map_err(|error| Flaw {
                                cause: format!("this is not JSON: {} at column {}", describe(&error), error.column()),
                                text: text.trim_end().to_owned(),
                            }),
                        };
                        return Ok(Some(Row { number: line, line, is_item: false, value, as_saved: None }));
                    }
                }
                Ok(None)
            }
            Self::Items(items) => items.next(first),
        }
    }
}

/// The parser's message without its position, which counts from the beginning of the record.
fn describe(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message).to_owned()
}

/// Finds the values in text whose line breaks mean nothing. They are numbered, because many may share a line. A syntax error ends
/// the file, since the beginning of the next value is then unknown.
pub(super) struct Items {
    input: Input,
    expected: Expected,
    line: u64,
    /// The last byte that was consumed.
    previous: u8,
    count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Opening,
    Item,
    Separator,
    Nothing,
    /// Values without an array around them.
    Values,
}

impl Items {
    fn next(&mut self, first: u64) -> Result<Option<Row>, Error> {
        while self.find_value()? {
            let line = self.line;
            let bytes = self.take_value()?;
            self.count += 1;
            if self.count < first {
                continue;
            }
            let text = match text::validate(&bytes) {
                Ok(text) => text,
                Err(cause) => {
                    let value = Err(Defect::NotText(cause).flaw(&text::escape(&bytes)));
                    return Ok(Some(Row { number: self.count, line, is_item: true, value, as_saved: None }));
                }
            };
            let value: Box<RawValue> = serde_json::from_str(text).map_err(|error| {
                let line = line + (error.line() as u64).saturating_sub(1);
                Error::new(line, format!("item {} is not JSON: {}", self.count, describe(&error)))
            })?;
            return Ok(Some(Row { number: self.count, line, is_item: true, value: Ok(value), as_saved: None }));
        }
        Ok(None)
    }

    /// Advances to the beginning of the next value. Returns false at the end of the text.
    fn find_value(&mut self) -> Result<bool, Error> {
        loop {
            let byte = self.peek()?;
            self.expected = match (self.expected, byte) {
                (expected, Some(b' ' | b'\t' | b'\n' | b'\r')) => expected,
                (Expected::Opening, Some(b'[')) | (Expected::Separator, Some(b',')) => Expected::Item,
                (Expected::Item | Expected::Separator, Some(b']')) => Expected::Nothing,
                (Expected::Nothing | Expected::Values, None) => return Ok(false),
                (Expected::Values, Some(_)) => return Ok(true),
                (Expected::Item, Some(_)) => {
                    self.expected = Expected::Separator;
                    return Ok(true);
                }
                (_, None) => return Err(Error::new(self.line, "the file ends before its array is closed")),
                (Expected::Nothing, _) => {
                    return Err(Error::new(self.line, "there is text after the end of the array"));
                }
                _ => return Err(Error::new(self.line, format!("a comma is missing after item {}", self.count))),
            };
            self.consume(byte.unwrap_or_default());
        }
    }

    /// Takes bytes until all brackets and quotes are closed. It takes at least one.
    fn take_value(&mut self) -> Result<Vec<u8>, Error> {
        let (line, mut bytes) = (self.line, Vec::new());
        let (mut depth, mut is_quoted, mut is_escaped) = (0_usize, false, false);
        while let Some(byte) = self.peek()? {
            let is_between = depth == 0 && !is_quoted && !bytes.is_empty();
            if is_between && (b",]{[".contains(&byte) || byte.is_ascii_whitespace()) {
                break;
            }
            match (is_quoted, byte) {
                (true, _) if is_escaped => is_escaped = false,
                (true, b'\\') => is_escaped = true,
                // A string cannot span lines, so the parser can already name the mistake.
                (true, b'\n' | b'\r') => break,
                (_, b'"') => is_quoted = !is_quoted,
                (false, b'{' | b'[') => depth += 1,
                (false, b'}' | b']') => depth = depth.saturating_sub(1),
                _ => {}
            }
            if bytes.len() == RECORD_BYTES_MAX {
                return Err(Error::too_long(line));
            }
            bytes.push(byte);
            self.consume(byte);
        }
        Ok(bytes)
    }

    fn peek(&mut self) -> Result<Option<u8>, Error> {
        Ok(self.input.fill_buf().map_err(|error| Error::reading(self.line, &error))?.first().copied())
    }

    fn consume(&mut self, byte: u8) {
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
        self.previous = byte;
        self.input.consume(1);
    }
}
