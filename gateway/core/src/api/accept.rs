//! `Accept` (RFC 9110, 12.5.1): JSON or an event stream. Pure.

use http::header::{self, HeaderMap};

use super::header::text;
use crate::operations::problem::Problem;

/// One element of the header: a media range and its weight, from 0 to 1.
struct Range<'a> {
    name: &'a str,
    weight: f32,
}

/// Refuses requests that do not accept JSON.
pub(crate) fn check_json(headers: &HeaderMap) -> Result<(), Problem> {
    if !headers.contains_key(header::ACCEPT) {
        return Ok(());
    }
    // The most specific range that contains JSON decides.
    let mut best = None;
    let mut wants_events = false;
    for Range { name, weight } in ranges(headers)? {
        let specificity = match name.to_ascii_lowercase().as_str() {
            "*/*" => 1,
            "application/*" => 2,
            "application/json" => 3,
            other => {
                wants_events |= other == "text/event-stream";
                continue;
            }
        };
        best = best.max(Some((specificity, weight > 0.0)));
    }
    match best {
        Some((_, true)) => Ok(()),
        _ if wants_events => Err(Problem::not_acceptable(
            "this resource is served only as application/json; text/event-stream is for histories (…/events), the feed, \
            totals, and queries with where or order",
        )),
        _ => Err(Problem::not_acceptable("answers are application/json")),
    }
}

/// Returns whether the client prefers an event stream to JSON. At equal weights, the type named first wins: generated clients
/// list every documented type, and cannot read a stream.
pub(crate) fn prefers_stream(headers: &HeaderMap) -> Result<bool, Problem> {
    let (mut stream, mut json) = (0.0, 0.0);
    let mut is_stream_first = false;
    for Range { name, weight } in ranges(headers)? {
        if name.eq_ignore_ascii_case("text/event-stream") {
            is_stream_first |= json == 0.0;
            stream = weight.max(stream);
        } else if name.eq_ignore_ascii_case("application/json") {
            json = weight.max(json);
        }
    }
    Ok(stream > json || (stream > 0.0 && stream >= json && is_stream_first))
}

/// Returns whether the client names problem documents. It then understands a refusal of its stream, and is no `EventSource`.
pub(crate) fn names_problems(headers: &HeaderMap) -> bool {
    let is_problem =
        |range: &Range<'_>| range.weight > 0.0 && range.name.eq_ignore_ascii_case("application/problem+json");
    ranges(headers).is_ok_and(|ranges| ranges.iter().any(is_problem))
}

/// The media ranges in all lines of the header.
fn ranges(headers: &HeaderMap) -> Result<Vec<Range<'_>>, Problem> {
    let mut ranges = Vec::new();
    for line in headers.get_all(header::ACCEPT) {
        for element in text(line, &header::ACCEPT)?.split(',') {
            let mut parts = element.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default();
            let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
            if !name.is_empty() {
                ranges.push(Range { name, weight: weight.map_or(1.0, weight_of) });
            }
        }
    }
    Ok(ranges)
}

/// Parses a weight (RFC 9110, 12.4.2). An invalid one counts as the smallest above 0.
fn weight_of(text: &str) -> f32 {
    text.parse().ok().filter(|weight| (0.0..=1.0).contains(weight)).unwrap_or(0.001)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn accept(lines: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(header::ACCEPT, HeaderValue::from_str(line).unwrap());
        }
        headers
    }

    #[test]
    fn json_must_be_acceptable() {
        let check = |lines: &[&str]| check_json(&accept(lines)).map_err(|problem| problem.code().as_str());
        for accepted in [
            "*/*",
            "application/json",
            "text/html, application/*;q=0.1",
            "text/event-stream, application/json",
            "Application/Json;q=1",
        ] {
            assert_eq!(check(&[accepted]), Ok(()), "{accepted}");
        }
        for refused in [
            "text/event-stream",
            "text/html",
            "*/*, application/json;q=0",
            "application/json; q=0.000",
            "",
            "application/xml",
            "application/problem+json",
        ] {
            assert_eq!(check(&[refused]), Err("not-acceptable"), "{refused}");
        }
        assert_eq!(check(&["text/html", "*/*;q=0.5"]), Ok(()));
        assert_eq!(check(&[]), Ok(()));
    }

    #[test]
    fn the_accept_header_chooses_between_stream_and_json() {
        for (lines, expected) in [
            (&["text/event-stream"][..], true),
            (&["text/event-stream, */*"], true),
            (&["text/event-stream, application/json"], true),
            (&["application/json;q=0.5, text/event-stream;q=0.8"], true),
            (&["application/json, text/event-stream"], false),
            (&["application/json,text/event-stream,application/problem+json"], false),
            (&["application/json", "text/event-stream"], false),
            (&["text/event-stream;q=0.9, application/json"], false),
            (&["text/event-stream;q=0, */*"], false),
            (&["*/*"], false),
            (&[], false),
        ] {
            assert_eq!(prefers_stream(&accept(lines)).ok(), Some(expected), "{lines:?}");
        }
    }
}
