//! What several rounds say.

use std::fmt;

use serde::Serialize;

/// The median of some values, the least and the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Spread {
    /// The one in the middle, or the mean of the two there.
    pub median: f64,
    /// The least.
    pub min: f64,
    /// The greatest.
    pub max: f64,
}

impl Spread {
    /// Of one value or more.
    pub(super) fn of(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let upper: f64 = *values.get(values.len() / 2)?;
        let lower: f64 = values[(values.len() - 1) / 2];
        Some(Spread {
            median: lower.midpoint(upper),
            min: *values.first()?,
            max: *values.last()?,
        })
    }

    /// Of the ratios of values that were measured in the same round.
    pub(super) fn of_pairs(above: &[f64], below: &[f64]) -> Option<Spread> {
        Spread::of(above.iter().zip(below).map(|(above, below)| above / below))
    }

    /// In another unit.
    pub(super) fn times(self, factor: f64) -> Spread {
        let [median, min, max] = [self.median, self.min, self.max].map(|it| it * factor);
        Spread { median, min, max }
    }

    /// Of the reciprocals.
    pub(super) fn inverse(self) -> Spread {
        let [median, max, min] = [self.median, self.min, self.max].map(f64::recip);
        Spread { median, min, max }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [median, min, max] = [self.median, self.min, self.max].map(short);
        write!(f, "{median} ({min} to {max})")
    }
}

/// A number with three digits that say something.
pub(super) fn short(value: f64) -> String {
    match value.abs() {
        0.0 => "0".into(),
        ..0.01 => format!("{value:.4}"),
        ..1.0 => format!("{value:.3}"),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

/// A whole number with commas between its thousands.
pub(super) fn grouped(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1_000), number % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spread_is_the_middle_and_the_ends() {
        let spread = Spread::of([5.0, 1.0, 3.0]).unwrap();
        assert_eq!((spread.median, spread.min, spread.max), (3.0, 1.0, 5.0));
        assert_eq!(spread.to_string(), "3.00 (1.00 to 5.00)");
        assert_eq!(
            spread.inverse().times(15.0).to_string(),
            "5.00 (3.00 to 15.0)"
        );
        assert_eq!(Spread::of([9.0, 1.0, 2.0, 4.0]).unwrap().median, 3.0);
        assert_eq!(Spread::of([]), None);
    }

    #[test]
    fn ratios_are_those_of_a_round() {
        let spread = Spread::of_pairs(&[10.0, 40.0, 90.0], &[10.0, 20.0, 30.0]).unwrap();
        assert_eq!((spread.median, spread.min, spread.max), (2.0, 1.0, 3.0));
    }
}
