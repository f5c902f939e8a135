//! The parameters for an entity's state at an earlier version or time: `GET /v1/entities/{kind}/{id}?version=` or `?at=`.

use berth_shared::protocol::message::{Consistency, Moment};

use super::query_string;
use crate::operations::parse::{parse_consistency, parse_time};
use crate::operations::problem::Problem;

/// Returns whether the query of a read asks for a past state.
pub(super) fn is_asked_for(query: Option<&str>) -> bool {
    query_string::has_any(query, &["version", "at"])
}

/// Parses the parameters of such a read: `version` or `at`, and `consistency`.
pub(super) fn parse(query: Option<&str>, now_micros: u64) -> Result<(Moment, Consistency), Problem> {
    let [version, at, consistency] = query_string::parameters(query, ["version", "at", "consistency"])?;
    let moment = match (version, at) {
        (Some(_), Some(_)) => return Err(Problem::invalid("the parameters version and at cannot be combined")),
        (Some(version), None) => {
            let invalid = || Problem::invalid("version must be a positive integer");
            Moment::Version(query_string::number(&version).ok_or_else(invalid)?)
        }
        (None, at) => Moment::Time(parse_time(&at.unwrap_or_default(), now_micros)?),
    };
    Ok((moment, parse_consistency(consistency.as_deref())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_767_225_600_000_000;

    fn parsed(query: &str) -> Result<(Moment, Consistency), &'static str> {
        parse(Some(query), NOW).map_err(|problem| problem.code().as_str())
    }

    #[test]
    fn a_version_or_a_time_is_asked_for() {
        let linearizable = Consistency::Linearizable;
        for (query, moment) in [
            ("version=3", Moment::Version(3)),
            ("version=0", Moment::Version(0)),
            ("version=18446744073709551615", Moment::Version(u64::MAX)),
            ("at=2025-12-31T23:59:59Z", Moment::Time(NOW - 1_000_000)),
            ("at=2025-12-31T23:59:58.123456789Z", Moment::Time(NOW - 2_000_000 + 123_456)),
            ("at=2025-12-31t23:59:58z", Moment::Time(NOW - 2_000_000)),
            ("at=2026-01-01T01:00:00.5%2B02:00", Moment::Time(NOW - 3_599_500_000)),
            ("at=2026-01-01T01:00:00+02:00", Moment::Time(NOW - 3_600_000_000)),
            ("at=2025-12-31T20:59:00-03:00", Moment::Time(NOW - 60_000_000)),
            ("at=1969-12-31T23:59:59Z", Moment::Time(0)),
            ("at=0001-01-01T00:00:00Z", Moment::Time(0)),
        ] {
            assert!(is_asked_for(Some(query)), "{query}");
            assert_eq!(parsed(query), Ok((moment, linearizable)), "{query}");
        }
        assert_eq!(parsed("version=3&consistency=strict"), Ok((Moment::Version(3), Consistency::Strict)));
        assert!(is_asked_for(Some("consistency=strict&%61t=x")) && is_asked_for(Some("version")));
        assert!(!is_asked_for(None) && !is_asked_for(Some("consistency=strict&versions=1&x=at")));
    }

    #[test]
    fn what_is_no_version_or_time_is_invalid() {
        for query in [
            "version=",
            "version",
            "version=-1",
            "version=%2B1",
            "version=1.0",
            "version=18446744073709551616",
            "version=1&version=1",
            "version=1&at=2025-01-01T00:00:00Z",
            "version=1&after=1",
            "at=",
            "at=now",
            "at=2025-01-01",
            "at=2025-01-01T00:00:00",
            "at=2025-01-01%2000:00:00Z",
            "at=2025-01-01T00:00Z",
            "at=20250101T000000Z",
            "at=2025-02-30T00:00:00Z",
            "at=2025-01-01T25:00:00Z",
            "at=2025-01-01T00:00:00.Z",
            "at=2025-01-01T00:00:00.0123456789Z",
            "at=2025-01-01T00:00:00+0100",
            "at=2025-01-01T00:00:00+01",
            "at=2025-01-01T00:00:00Z[UTC]",
            "at=%2B002025-01-01T00:00:00Z",
            "at=ü",
            "at=%ff",
        ] {
            assert_eq!(parsed(query), Err("invalid-request"), "{query}");
        }
    }

    #[test]
    fn a_time_must_be_more_than_a_second_ago() {
        for (at, is_taken) in [
            ("2025-12-31T23:59:59Z", true),
            ("2025-12-31T23:59:59.000001Z", false),
            ("2026-01-01T00:00:00Z", false),
            ("9999-12-31T00:00:00Z", false),
        ] {
            assert_eq!(parsed(&format!("at={at}")).is_ok(), is_taken, "{at}");
        }
    }
}
