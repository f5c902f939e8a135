//! Reads times, and writes them as texts that sort like their instants. Stored rows depend on which texts count as times, so that
//! never changes.

use jiff::civil::Date;

use super::Value;

const DAY_MINUTES: i32 = 24 * 60;
/// The length of `2026-01-31`.
const DATE_BYTES: usize = 10;
const MONTH_BYTES: usize = 7;
const YEAR_BYTES: usize = 4;

/// A time as in RFC 3339. Its seconds may be missing, as JavaScript and zod allow. Its offset may follow a blank, and lack the colon
/// or the minutes, as valibot allows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Time<'a> {
    /// As it was written.
    date: Date,
    /// The minutes from the start of that date in UTC. An offset may move them into the day before or after.
    minutes: i32,
    /// 60 for a leap second.
    second: u8,
    /// The digits after the point, without trailing zeros.
    fraction: &'a str,
}

impl<'a> Time<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (date, rest) = text.split_at_checked(DATE_BYTES)?;
        let (minutes, mut rest) = clock(rest.strip_prefix(['T', 't', ' '])?)?;
        let (mut second, mut fraction) = (0, "");
        if let Some(seconds) = rest.strip_prefix(':') {
            (second, rest) = two_digits(seconds, 60)?;
            if let Some(digits) = rest.strip_prefix('.') {
                (fraction, rest) = digits.split_at(digits.find(|c: char| !c.is_ascii_digit()).filter(|end| *end > 0)?);
            }
        }
        let offset = match rest.strip_prefix(' ').unwrap_or(rest).split_at_checked(1)? {
            ("Z" | "z", "") => 0,
            ("+", east) => parse_offset(east)?,
            ("-", west) => -parse_offset(west)?,
            _ => return None,
        };
        Some(Self {
            date: parse_date(date)?,
            minutes: minutes - offset,
            second,
            fraction: fraction.trim_end_matches('0'),
        })
    }

    /// The time in UTC, with so many digits after the point. Further ones follow the `Z`, where they keep the order exact.
    pub(super) fn to_text(self, digits: usize) -> String {
        let (date, minutes) = match self.minutes.div_euclid(DAY_MINUTES) {
            -1 => self.date.yesterday().map(|date| (date, self.minutes + DAY_MINUTES)),
            1 => self.date.tomorrow().map(|date| (date, self.minutes - DAY_MINUTES)),
            _ => Ok((self.date, self.minutes)),
        }
        // The last day of the year 9999 often stands for "never". It has no next one, so its hours count on.
        .unwrap_or((self.date, self.minutes));
        let (fraction, finer) = self.fraction.split_at(digits.min(self.fraction.len()));
        format!("{date}T{:02}:{:02}:{:02}.{fraction:0<digits$}Z{finer}", minutes / 60, minutes % 60, self.second)
    }

    /// Microseconds since 1970. A finer time lies between two of them, and equals neither.
    pub(super) fn to_number(self) -> Value {
        let midnight = self.date.duration_since(Date::constant(1970, 1, 1)).as_secs();
        let seconds = midnight + i64::from(self.minutes) * 60 + i64::from(self.second.min(59));
        let digits = self.fraction.bytes().chain(std::iter::repeat(b'0')).take(6);
        let micros = digits.fold(seconds, |micros, digit| micros * 10 + i64::from(digit - b'0'));
        if self.fraction.len() > 6 { Value::float(micros as f64 + 0.5) } else { Value::integer(micros) }
    }
}

/// True if some time begins with this text, and it has no offset. As text, it sorts just before all such times in UTC.
pub(super) fn is_beginning(text: &str) -> bool {
    // A month or day that begins with 0 needs the first ending, and the day 3 in April the second.
    ["2000-01-01T00:00:00.000000000", "2000-10-10T00:00:00.000000000"].into_iter().any(|ending| {
        let is_plain = text.bytes().zip(ending.bytes()).all(|(byte, form)| byte == form || form.is_ascii_digit());
        let whole = ending.get(text.len()..).map(|rest| format!("{text}{rest}Z"));
        is_plain && whole.is_some_and(|whole| Time::parse(&whole).is_some())
    })
}

/// The date of a time that is written as midnight, with any offset or none.
pub(super) fn day_of_midnight(text: &str) -> Option<&str> {
    let in_utc = format!("{text}Z");
    let time = Time::parse(text).or_else(|| Time::parse(&in_utc))?;

    let (day, rest) = text.split_at_checked(DATE_BYTES)?;
    let (minutes, _) = clock(rest.get(1..)?)?;
    (minutes == 0 && time.second == 0 && time.fraction.is_empty()).then_some(day)
}

/// True if the text begins like a time: with a date, or with a year and a part of the rest.
pub(super) fn looks_like_one(text: &str) -> bool {
    text.get(..DATE_BYTES).and_then(parse_date).is_some() || (text.len() >= YEAR_BYTES && is_beginning(text))
}

/// For a bare day, month or year, returns that word and the next such period. The last one of the year 9999 has none.
pub(super) fn period(text: &str) -> Option<(&'static str, Option<String>)> {
    let (name, last) = match text.len() {
        DATE_BYTES => ("day", parse_date(text)?),
        MONTH_BYTES => ("month", parse_date(&format!("{text}-01"))?.last_of_month()),
        YEAR_BYTES => ("year", parse_date(&format!("{text}-12-31"))?),
        _ => return None,
    };
    Some((name, last.tomorrow().ok().map(|next| next.to_string()[..text.len()].to_owned())))
}

/// Texts in UTC that enclose all times, and all other texts, whose own spelling has this prefix. `None` unless it names a year.
pub(super) fn around_prefix(prefix: &str) -> Option<(String, String)> {
    let date = |length: usize, rest: &str| parse_date(&format!("{}{rest}", prefix.get(..length)?));
    let (first, last) = date(DATE_BYTES, "")
        .map(|day| (day, day))
        .or_else(|| date(7, "-01").map(|first| (first, first.last_of_month())))
        .or_else(|| date(4, "-01-01").map(|first| (first, first.last_of_year())))?;
    Some((first.yesterday().ok()?.to_string(), format!("{}U", last.tomorrow().ok()?)))
}

/// Turns a result of [`Time::to_text`] into RFC 3339 with at least three digits after the point, as JavaScript writes it. `None` for
/// any other text. RFC 3339 has only the years 0 to 9999, so a time that lies outside them in UTC gets an offset.
pub(super) fn shown(text: &str) -> Option<String> {
    let (start, finer) = text.split_once('Z')?;
    let (date, rest) = start.split_once('T')?;
    let (hours, rest) = two_digits(rest, 47)?;
    let (minutes, seconds) = two_digits(rest.strip_prefix(':')?, 59)?;
    let (hours, minutes) = (i32::from(hours), i32::from(minutes));
    let (date, hours, offset_hours) = match date {
        "-000001-12-31" => ("0000-01-01", hours - 24, 24 - hours),
        "9999-12-31" if hours > 23 => (date, hours, 23 - hours),
        _ => (date, hours, 0),
    };
    let offset = (offset_hours * 60).clamp(1 - DAY_MINUTES, DAY_MINUTES - 1);
    let written = |minutes: i32| format!("{:02}:{:02}", minutes / 60, minutes % 60);
    let local = format!("{date}T{}{seconds}{finer}Z", written(hours * 60 + minutes + offset));
    let time = Time::parse(&local)?;
    let local = time.to_text(time.fraction.len().next_multiple_of(3).max(3));
    Some(match offset {
        0 => local,
        1.. => local.replace('Z', &format!("+{}", written(offset))),
        _ => local.replace('Z', &format!("-{}", written(-offset))),
    })
}

/// Reads `02:30`, `0230` or `02` as minutes.
fn parse_offset(text: &str) -> Option<i32> {
    let (hours, rest) = two_digits(text, 23)?;
    let rest = if rest.is_empty() { "00" } else { rest.strip_prefix(':').unwrap_or(rest) };
    let (minutes, "") = two_digits(rest, 59)? else { return None };
    Some(i32::from(hours) * 60 + i32::from(minutes))
}

fn parse_date(text: &str) -> Option<Date> {
    let (century, rest) = two_digits(text, 99)?;
    let (year, rest) = two_digits(rest, 99)?;
    let (month, rest) = two_digits(rest.strip_prefix('-')?, 12)?;
    let (day, "") = two_digits(rest.strip_prefix('-')?, 31)? else { return None };
    Date::new(i16::from(century) * 100 + i16::from(year), month.cast_signed(), day.cast_signed()).ok()
}

/// Reads hours and minutes, such as `09:30`, as minutes. Also returns the rest of the text.
fn clock(text: &str) -> Option<(i32, &str)> {
    let (hours, rest) = two_digits(text, 23)?;
    let (minutes, rest) = two_digits(rest.strip_prefix(':')?, 59)?;
    Some((i32::from(hours) * 60 + i32::from(minutes), rest))
}

fn two_digits(text: &str, max: u8) -> Option<(u8, &str)> {
    let [tens @ b'0'..=b'9', ones @ b'0'..=b'9', ..] = *text.as_bytes() else { return None };
    let number = (tens - b'0') * 10 + (ones - b'0');
    (number <= max).then(|| (number, &text[2..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn text(time: &str) -> Option<String> {
        Time::parse(time).map(|time| time.to_text(9))
    }

    #[test]
    fn all_spellings_of_a_time_are_equal() {
        for time in [
            "2091-01-31T12:00:00Z",
            "2091-01-31T12:00Z",
            "2091-01-31t12:00:00.000000000000z",
            "2091-01-31 12:00:00-00:00",
            "2091-01-31T14:30:00.0+02:30",
            "2091-01-30T23:00:00-13:00",
            "2091-02-01T01:00:00+13:00",
            "2091-01-31T14:00:00+02",
            "2091-01-31 14:30:00 +0230",
        ] {
            assert_eq!(text(time).as_deref(), Some("2091-01-31T12:00:00.000000000Z"), "{time}");
        }
    }

    #[test]
    fn texts_sort_like_their_times() {
        let times = [
            "0000-01-01T00:00:00+02:00",
            "0000-01-01T00:00:00+01:00",
            "0000-01-01T00:00:00Z",
            "1969-12-31T23:59:59.5Z",
            "2016-12-31T23:59:60Z",
            "2017-01-01T00:00:00Z",
            "2017-01-01T00:00:00.0000000001Z",
            "2017-01-01T00:00:00.00000000011Z",
            "2017-01-01T00:00:00.000000001Z",
            "9999-12-31T23:59:59Z",
            "9999-12-31T23:59:59-01:00",
        ];
        assert!(times.map(|time| text(time).unwrap()).is_sorted_by(|one, other| one < other));
    }

    #[test]
    fn other_texts_are_no_times() {
        for time in [
            "tomorrow",
            "2091-01-31",
            "2091-01-31T12:00:00",
            "2091-02-30T12:00:00Z",
            "2091-01-31T24:00:00Z",
            "2091-01-31T12:00:00.Z",
            "2091-01-31T12:00:00Z ",
            "2091-01-31T12:00:00+02:",
            "2091-01-31T12:00:00+020",
        ] {
            assert_eq!(text(time), None, "{time}");
        }
    }

    #[test]
    fn a_beginning_can_be_completed() {
        let time = "2040-04-30T23:59:59.999999999";
        assert!((0..=time.len()).all(|length| is_beginning(&time[..length])));
        for other in ["soon", "2040-13", "2040-2", "2040-02-3", "2040/06", "2040-06-01T24", "2040-06-01 10", "2é"] {
            assert!(!is_beginning(other), "{other}");
        }
    }

    #[test]
    fn a_shown_time_has_three_digits_or_more() {
        for (fraction, expected) in
            [("", ".000"), (".5", ".500"), (".0001", ".000100"), (".0000000001", ".000000000100")]
        {
            let stored = text(&format!("2030-01-01T12:00:00{fraction}+02:00")).unwrap();
            assert_eq!(shown(&stored), Some(format!("2030-01-01T10:00:00{expected}Z")));
        }
        assert_eq!(shown("Zero"), None);
    }

    #[test]
    fn a_time_beyond_the_years_is_shown_with_an_offset() {
        for time in [
            "9999-12-31T23:59:59.000-08:00",
            "9999-12-31T23:59:59.000-23:59",
            "9999-12-31T23:59:59.000Z",
            "0000-01-01T00:30:00.000+02:00",
            "0000-01-01T00:00:00.000+23:59",
        ] {
            assert_eq!(shown(&text(time).unwrap()).as_deref(), Some(time));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

        #[test]
        fn a_time_equals_that_of_the_library(
            micros in -(1_i64 << 55)..1 << 57,
            offset_minutes in -1439..1440,
            length in 4_usize..20,
        ) {
            let instant = jiff::Timestamp::from_microsecond(micros).unwrap();
            let offset = jiff::tz::Offset::from_seconds(offset_minutes * 60).unwrap();
            let written = instant.display_with_offset(offset).to_string();
            let time = Time::parse(&written).unwrap();
            prop_assert_eq!(time.to_text(9), format!("{instant:.9}"));
            prop_assert_eq!(time.to_number(), Value::integer(micros));
            let (from, to) = around_prefix(&written[..length]).unwrap();
            prop_assert!((from..to).contains(&time.to_text(9)));
        }
    }
}
