//! A text with placeholders for parts of a request. It describes what a sender signs, or a webhook's id. Pure.

use http::HeaderName;
use serde::Deserialize;

use super::payload::{Payload, Pointer};

const PLACEHOLDERS: &str = "{body}, {form}, {path}, {header:NAME} and {/FIELD}";

#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Template(Vec<Part>);

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    Body,
    /// Each name and value of a form, sorted, and without separators.
    Form,
    /// The path with the query.
    Path,
    Header(HeaderName),
    Field(Pointer),
}

impl Template {
    pub(super) fn path_and_body() -> Self {
        Self(vec![Part::Path, Part::Text(" ".to_owned()), Part::Body])
    }

    pub(super) fn without_headers(&self) -> Self {
        Self(self.0.iter().filter(|part| !matches!(part, Part::Header(_))).cloned().collect())
    }

    pub(super) fn uses_body(&self) -> bool {
        self.0.iter().any(|part| matches!(part, Part::Body | Part::Form | Part::Field(_)))
    }

    /// Fails if the request has no value for one of the fields or headers.
    pub(super) fn require_values(&self, payload: &Payload<'_>) -> Result<(), String> {
        self.0.iter().try_for_each(|part| match part {
            Part::Field(pointer) if payload.field(pointer)?.is_none_or(|text| text.is_empty()) => {
                Err(format!("the field {pointer} is missing"))
            }
            Part::Header(name) if payload.head.headers.get(name).is_none_or(http::HeaderValue::is_empty) => {
                Err(format!("the header {name} is missing"))
            }
            _ => Ok(()),
        })
    }

    /// A missing field or header is empty.
    pub(super) fn fill(&self, payload: &Payload<'_>) -> Result<Vec<u8>, String> {
        let mut filled = Vec::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => filled.extend(text.bytes()),
                Part::Body => filled.extend(payload.body),
                Part::Form => {
                    for (name, values) in payload.form.as_ref().ok_or("the body is not a form")? {
                        filled.extend(values.iter().flat_map(|value| name.bytes().chain(value.bytes())));
                    }
                }
                Part::Path => {
                    filled.extend(payload.head.uri.path_and_query().map_or("/", |path| path.as_str()).bytes());
                }
                Part::Header(name) => {
                    filled.extend(payload.head.headers.get(name).map_or(&[][..], http::HeaderValue::as_bytes));
                }
                Part::Field(pointer) => filled.extend(payload.field(pointer)?.unwrap_or_default().bytes()),
            }
        }
        Ok(filled)
    }
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (mut parts, mut rest) = (Vec::new(), text.as_str());
        while let Some((before, opened)) = rest.split_once('{') {
            let (name, after) = opened.split_once('}').ok_or("has a { without its }")?;
            let part =
                placeholder(name).ok_or_else(|| format!("has {{{name}}}; the placeholders are {PLACEHOLDERS}"))?;
            parts.extend([Part::Text(before.to_owned()), part]);
            rest = after;
        }
        if parts.is_empty() {
            return Err(format!("is the same for all requests; the placeholders are {PLACEHOLDERS}"));
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self(parts))
    }
}

fn placeholder(name: &str) -> Option<Part> {
    match (name, name.strip_prefix("header:")) {
        ("body", _) => Some(Part::Body),
        ("form", _) => Some(Part::Form),
        ("path", _) => Some(Part::Path),
        (_, Some(header)) => header.parse().ok().map(Part::Header),
        _ => name.to_owned().try_into().ok().map(Part::Field),
    }
}
