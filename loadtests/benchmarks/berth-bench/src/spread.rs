//! The median and the range of a figure over the rounds.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) lowest: f64,
    pub(crate) highest: f64,
}

impl Spread {
    /// `None` without values.
    pub(crate) fn of(values: impl Iterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        let median = f64::midpoint(values[last / 2], values[last.div_ceil(2)]);
        Some(Self { median, lowest: values[0], highest: values[last] })
    }

    /// Divides round by round, because a slow round slows down both sides.
    pub(crate) fn of_ratios(values: impl Iterator<Item = f64>, others: impl Iterator<Item = f64>) -> Option<Self> {
        Self::of(values.zip(others).map(|(value, other)| value / other))
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { median, lowest, highest }, digits) = (self, f.precision().unwrap_or(0));
        write!(f, "{median:.digits$} ({lowest:.digits$} – {highest:.digits$})")
    }
}

/// The cell of a table.
pub(crate) fn shown(spread: Option<Spread>, digits: usize) -> String {
    spread.map_or_default(|spread| format!("{spread:.digits$}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_pair_the_rounds() {
        let ratios = Spread::of_ratios([10.0, 2.0, 9.0].into_iter(), [5.0, 1.0, 3.0].into_iter()).unwrap();
        assert_eq!(format!("{ratios:.1}"), "2.0 (2.0 – 3.0)");
        assert_eq!(Spread::of([4.0, 1.0, 2.0, 9.0].into_iter()).unwrap().to_string(), "3 (1 – 9)");
        assert_eq!(Spread::of(std::iter::empty()), None);
    }
}
