//! `If-Match` and `If-None-Match` (RFC 9110, 13.1): an entity tag is the entity's version in quotes. Pure.
//!
//! After a restore or a recovery, the tag also names its [history](berth_shared::protocol::tags), as in `"7.9e42216d"`. That of a
//! replicated entity always does, so that it matches in no other cluster.

use berth_shared::problem::Code;
use berth_shared::protocol::message::Precondition;
use berth_shared::protocol::tags::{Conditions, History, Tag, Tags};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};

use super::Body;
use crate::operations::problem::Problem;

/// The histories that a tag may name. A tag that names another one matches nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Names {
    /// Nodes judge them.
    Any,
    /// Some nodes may know only numbers. The cluster of a replicated entity stands for the bare number then.
    Only(Option<History>),
    /// The gateway has not heard from its nodes yet, and refuses a request whose tags name any.
    Undecided,
}

/// The precondition of a command, from both headers.
pub(crate) fn precondition(headers: &HeaderMap, names: Names) -> Result<Precondition, Problem> {
    let (if_match, if_none_match) = both(headers, names)?;
    Ok(Conditions { if_match, if_none_match }.into_precondition())
}

/// Conditions on a resource without an entity tag: a listed tag never matches, and `*` does, because the resource exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Untagged {
    /// All conditions hold.
    Met,
    /// `If-Match` does not hold.
    Failed,
    /// `If-None-Match` does not hold, so a read gets 304.
    Known,
}

impl Untagged {
    pub(crate) fn parse(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(match both(headers, Names::Only(None))? {
            (Some(Tags::Listed(_)), _) => Self::Failed,
            (_, Some(Tags::Any)) => Self::Known,
            _ => Self::Met,
        })
    }

    /// Applies the conditions to the response that would be sent without them (RFC 9110, 13.2.1).
    pub(crate) fn judge(self, mut answer: Response<Body>) -> Result<Response<Body>, Problem> {
        match self {
            Self::Met => Ok(answer),
            Self::Failed => {
                Err(Problem::new(Code::VersionMismatch, "this resource has no ETag, so If-Match cannot match"))
            }
            Self::Known => {
                *answer.status_mut() = StatusCode::NOT_MODIFIED;
                *answer.body_mut() = Body::default();
                answer.headers_mut().remove(header::CONTENT_TYPE);
                Ok(answer)
            }
        }
    }
}

/// Adds the history to the `ETag` of a response.
pub(crate) fn add_history(headers: &mut HeaderMap, history: History) {
    let Some(tag) = headers.get_mut(header::ETAG) else { return };
    let open = tag.as_bytes().strip_suffix(b"\"").unwrap_or_default();
    if let Ok(longer) = HeaderValue::from_bytes(&[open, b".", history.to_string().as_bytes(), b"\""].concat()) {
        *tag = longer;
    }
}

/// Parses `If-Match` and `If-None-Match`.
pub(crate) fn both(headers: &HeaderMap, names: Names) -> Result<(Option<Tags>, Option<Tags>), Problem> {
    Ok((entity_tags(headers, &header::IF_MATCH, names)?, entity_tags(headers, &header::IF_NONE_MATCH, names)?))
}

/// Parses the tags in all lines of the header `name`.
fn entity_tags(headers: &HeaderMap, name: &HeaderName, names: Names) -> Result<Option<Tags>, Problem> {
    let mut lines = headers.get_all(name).iter().peekable();
    if lines.peek().is_none() {
        return Ok(None);
    }
    let malformed = || Problem::invalid(format!("{name} must be * or a list of entity tags such as \"3\""));
    let mut any = false;
    let mut tags = 0;
    let mut versions = Vec::new();
    for line in lines {
        let mut rest = line.as_bytes().trim_ascii();
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix(b"*") {
                any = true;
                rest = after;
            } else if !rest.starts_with(b",") {
                let (opaque, after) = split_tag(rest).ok_or_else(malformed)?;
                tags += 1;
                versions.extend(tag_of(opaque, names));
                rest = after;
            }
            rest = rest.trim_ascii_start();
            if !rest.is_empty() {
                rest = rest.strip_prefix(b",").ok_or_else(malformed)?.trim_ascii_start();
            }
        }
    }
    if matches!(names, Names::Undecided) && versions.iter().any(|tag| tag.history.is_some()) {
        return Err(Problem::early_tag());
    }
    match (any, tags) {
        (true, 0) => Ok(Some(Tags::Any)),
        (false, 1..) => Ok(Some(Tags::Listed(versions))),
        _ => Err(malformed()),
    }
}

/// Splits `"opaque"` or `W/"opaque"` off the front.
fn split_tag(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let quoted = text.strip_prefix(b"W/").unwrap_or(text).strip_prefix(b"\"")?;
    let end = quoted.iter().position(|byte| *byte == b'"')?;
    Some((&quoted[..end], &quoted[end + 1..]))
}

/// Parses the inside of a tag. Proxies that compress a response add a suffix to its tag; exactly one is stripped.
fn tag_of(opaque: &[u8], names: Names) -> Option<Tag> {
    let marks: [&[u8]; 4] = [b"--gzip", b"-gzip", b"-br", b"-zstd"];
    let digits = marks.iter().find_map(|mark| opaque.strip_suffix(*mark)).unwrap_or(opaque);
    let has_leading_zero = matches!(digits, [b'0', b'0'..=b'9', ..]);
    let tag = Tag::parse(std::str::from_utf8(digits).ok()?).filter(|_| !has_leading_zero)?;
    match names {
        Names::Any | Names::Undecided => Some(tag),
        Names::Only(cluster) => (tag.history.is_none() || tag.history == cluster).then_some(Tag::bare(tag.version)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tags(lines: &[&str]) -> Result<Option<Tags>, &'static str> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(header::IF_MATCH, HeaderValue::from_str(line).unwrap());
        }
        entity_tags(&headers, &header::IF_MATCH, Names::Any).map_err(|problem| problem.code().as_str())
    }

    fn versions(versions: &[u64]) -> Tags {
        Tags::Listed(versions.iter().copied().map(Tag::bare).collect())
    }

    #[test]
    fn versions_are_read_through_what_proxies_add() {
        for tag in
            ["\"7\"", "W/\"7\"", "\"7-gzip\"", "\"7-br\"", "\"7-zstd\"", "\"7--gzip\"", "W/\"7-gzip\"", " \"7\" "]
        {
            assert_eq!(tags(&[tag]), Ok(Some(versions(&[7]))), "{tag}");
        }
        assert_eq!(tags(&["\"18446744073709551615\""]), Ok(Some(versions(&[u64::MAX]))));
        assert_eq!(tags(&["\"0\""]), Ok(Some(versions(&[0]))));
    }

    #[test]
    fn a_history_is_passed_on_only_if_nodes_can_judge_it() {
        let (tag, own) = (b"7.9e42216d-gzip", History::parse("9e42216d"));
        assert_eq!(tag_of(tag, Names::Any), Some(Tag { version: 7, history: own }));
        assert_eq!(tag_of(tag, Names::Only(own)), Some(Tag::bare(7)));
        assert_eq!([None, History::parse("00000000")].map(|other| tag_of(tag, Names::Only(other))), [None, None]);
    }

    #[test]
    fn a_gateway_without_nodes_drops_no_tag() {
        let of = |tag| {
            let headers = HeaderMap::from_iter([(header::IF_MATCH, HeaderValue::from_static(tag))]);
            precondition(&headers, Names::Undecided).map_err(|problem| problem.code().as_str())
        };
        assert_eq!([of("\"7\""), of("\"7.9e42216d\"")], [Ok(Precondition::Versions(vec![7])), Err("unavailable")]);
    }

    #[test]
    fn lists_may_span_lines() {
        assert_eq!(tags(&["\"1\", \"2\",W/\"3\"", "\"4\""]), Ok(Some(versions(&[1, 2, 3, 4]))));
        assert_eq!(tags(&[" , \"1\" ,, \"2\","]), Ok(Some(versions(&[1, 2]))));
        assert_eq!(tags(&["\"a,b\", \"2\""]), Ok(Some(versions(&[2]))));
        assert_eq!(tags(&["*"]), Ok(Some(Tags::Any)));
        assert_eq!(tags(&[]), Ok(None));
    }

    #[test]
    fn tags_that_are_no_version_match_nothing() {
        for tag in [
            "\"\"",
            "\"abc\"",
            "\"07\"",
            "\"+7\"",
            "\"-7\"",
            "\"7-deflate\"",
            "\"7-gzip-gzip\"",
            "\"7-br-gzip\"",
            "\"7 \"",
            "\"18446744073709551616\"",
            "\"7-GZIP\"",
            "\"-gzip\"",
        ] {
            assert_eq!(tags(&[tag]), Ok(Some(versions(&[]))), "{tag}");
        }
    }

    #[test]
    fn malformed_lists_are_refused() {
        for line in [
            "",
            "7",
            "\"7",
            "7\"",
            "w/\"7\"",
            "W/7",
            "\"1\" \"2\"",
            "*, \"1\"",
            "\"1\", *",
            "**",
            ",",
            "\"1\"x",
            "W/ \"7\"",
        ] {
            assert_eq!(tags(&[line]), Err("invalid-request"), "{line:?}");
        }
    }

    #[test]
    fn the_preconditions_of_a_command_have_to_hold_together() {
        let of = |if_match: Option<&str>, if_none_match: Option<&str>| {
            let mut headers = HeaderMap::new();
            for (name, value) in [(header::IF_MATCH, if_match), (header::IF_NONE_MATCH, if_none_match)] {
                if let Some(value) = value {
                    headers.insert(name, HeaderValue::from_str(value).unwrap());
                }
            }
            precondition(&headers, Names::Any).map_err(|problem| problem.code().as_str())
        };
        assert_eq!(of(None, None), Ok(Precondition::None));
        assert_eq!(of(Some("*"), None), Ok(Precondition::Exists));
        assert_eq!(of(Some("\"3\""), None), Ok(Precondition::Versions(vec![3])));
        assert_eq!(of(Some("\"x\""), None), Ok(Precondition::Versions(vec![])), "no version matches");
        assert_eq!(of(None, Some("*")), Ok(Precondition::Absent));
        let except =
            |versions: &[u64], must_exist| Ok(Precondition::Except { versions: versions.to_vec(), must_exist });
        assert_eq!(of(None, Some("\"3\"")), except(&[3], false));
        assert_eq!(of(None, Some("\"x\"")), Ok(Precondition::None), "it is never at that");
        assert_eq!(of(Some("*"), Some("\"x\"")), Ok(Precondition::Exists));
        assert_eq!(of(Some("\"1\", \"2\""), Some("\"2\", \"3\"")), Ok(Precondition::Versions(vec![1])));
        assert_eq!(of(None, Some("3")), Err("invalid-request"));
        // No entity satisfies both.
        assert_eq!(of(Some("*"), Some("*")), Ok(Precondition::Versions(vec![])));
        assert_eq!(of(Some("\"1\""), Some("*")), Ok(Precondition::Versions(vec![])));
        assert_eq!(of(Some("*"), Some("\"1\"")), except(&[1], true));
    }
}
