//! Counts, sums and extremes of groups of entities. Merging is exact, so the result does not depend on how entities are spread over
//! shards and nodes, and a live query does not report a change when a shard moves.

use serde::{Deserialize, Serialize};

use super::{Number, Value};

/// Selects the totals to compute. Each list names fields of the index. Entities are always counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Aggregates {
    pub group: Vec<String>,
    pub sum: Vec<String>,
    pub min: Vec<String>,
    pub max: Vec<String>,
}

/// The totals of the entities that have the same values in the grouping fields. Its lists follow those of [`Aggregates`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Group {
    pub key: Vec<Value>,
    pub count: u64,
    /// Values that are not numbers are left out.
    pub sum: Vec<Sum>,
    /// In the order of values, without nulls. Null if there is no other value.
    pub min: Vec<Value>,
    pub max: Vec<Value>,
}

/// The sum of some numbers, without rounding.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sum {
    /// The sum of the integers. They have 64 bits, so no possible number of entities overflows it.
    integers: i128,
    /// Doubles whose exact sum is that of the other numbers. They ascend in magnitude, and their bits do not overlap, so there are
    /// few (Shewchuk 1997, "Adaptive precision floating-point arithmetic"). After an overflow, there is one that is not finite.
    partials: Vec<f64>,
}

impl Aggregates {
    /// All fields that it names.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        [&self.group, &self.sum, &self.min, &self.max].into_iter().flatten().map(String::as_str)
    }
}

impl Group {
    /// A group without entities.
    pub fn empty(key: Vec<Value>, aggregates: &Aggregates) -> Self {
        Self {
            key,
            count: 0,
            sum: vec![Sum::default(); aggregates.sum.len()],
            min: vec![Value::null(); aggregates.min.len()],
            max: vec![Value::null(); aggregates.max.len()],
        }
    }

    /// Adds the totals of other entities with the same key.
    pub fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.sum.iter_mut().zip(&other.sum).for_each(|(sum, other)| sum.merge(other));
        for (min, other) in self.min.iter_mut().zip(other.min) {
            if min.is_null() || (!other.is_null() && other < *min) {
                *min = other;
            }
        }
        for (max, other) in self.max.iter_mut().zip(other.max) {
            if other > *max {
                *max = other;
            }
        }
    }
}

impl Sum {
    #[inline]
    pub fn add(&mut self, number: Number) {
        match number {
            Number::Integer(integer) => self.integers = self.integers.saturating_add(integer),
            Number::Float(float) => self.add_float(float),
        }
    }

    pub fn merge(&mut self, other: &Self) {
        self.add(Number::Integer(other.integers));
        other.partials.iter().for_each(|partial| self.add_float(*partial));
    }

    /// The exact sum if only integers were added, and otherwise the double nearest to it. `None` if it has left the range of doubles.
    pub fn number(&self) -> Option<Number> {
        if self.partials.is_empty() {
            return Some(Number::Integer(self.integers));
        }
        let mut all = self.clone();
        // Pieces of 43 bits are exact as doubles.
        for shift in [0, 43, 86] {
            let piece = (self.integers.unsigned_abs() >> shift & ((1 << 43) - 1)) << shift;
            all.add_float(self.integers.signum() as f64 * piece as f64);
        }
        Some(all.rounded()).filter(|sum| sum.is_finite()).map(Number::Float)
    }

    /// Bounds its size in a message.
    pub fn encoded_bytes_max(&self) -> usize {
        // Postcard writes seven bits of an integer in a byte.
        128_usize.div_ceil(7) + 1 + size_of_val(self.partials.as_slice())
    }

    fn add_float(&mut self, mut float: f64) {
        let mut kept = 0;
        for place in 0..self.partials.len() {
            let (sum, error) = two_sum(float, self.partials[place]);
            if error != 0.0 {
                self.partials[kept] = error;
                kept += 1;
            }
            float = sum;
        }
        self.partials.truncate(if float.is_finite() { kept } else { 0 });
        self.partials.push(float);
    }

    /// Adds the partials from the largest down, until an addition rounds.
    #[expect(clippy::float_cmp, reason = "the comparison detects an exact tie")]
    fn rounded(&self) -> f64 {
        let mut partials = self.partials.iter().rev().copied().filter(|partial| *partial != 0.0);
        let mut sum = partials.next().unwrap_or(0.0);
        while let Some(partial) = partials.next() {
            let error;
            (sum, error) = two_sum(sum, partial);
            if error != 0.0 {
                // A tie was rounded to even. If the smaller partials lie on the side of the error, it was no tie.
                let is_pushed = partials.next().is_some_and(|next| (next < 0.0) == (error < 0.0));
                let other = sum + 2.0 * error;
                return if is_pushed && other - sum == 2.0 * error { other } else { sum };
            }
        }
        sum
    }
}

/// Returns the rounded sum of two doubles, and what the rounding has lost.
fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let (large, small) = if a.abs() < b.abs() { (b, a) } else { (a, b) };
    let sum = large + small;
    (sum, small - (sum - large))
}
