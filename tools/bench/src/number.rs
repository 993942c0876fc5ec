//! Conversions between integers and floats, and the median of several rounds.

/// Converts a count into a float; exact below 2^53.
#[expect(clippy::cast_precision_loss, reason = "the output has far fewer digits")]
pub fn float(count: u64) -> f64 {
    count as f64
}

/// Returns the integer part of a float; 0 for negative numbers and NaN.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the conversion saturates, as it should"
)]
pub fn whole(fraction: f64) -> u64 {
    fraction as u64
}

/// Rounds to one decimal place.
pub(crate) fn tenths(fraction: f64) -> f64 {
    (fraction * 10.0).round() / 10.0
}

/// Returns the median, the minimum and the maximum of some values; zeros if there are none.
pub fn spread(values: impl IntoIterator<Item = f64>) -> Spread {
    let mut sorted: Vec<f64> = values.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    let at = |index: usize| sorted.get(index).copied().unwrap_or_default();
    let last = sorted.len().saturating_sub(1);
    Spread { median: f64::midpoint(at(last / 2), at(last.div_ceil(2))), min: at(0), max: at(last) }
}

/// The median, the minimum and the maximum of several rounds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_of_rounds_lies_between_two() {
        let of = |values: &[f64]| spread(values.iter().copied());
        assert_eq!(of(&[3.0, 1.0, 2.0]), Spread { median: 2.0, min: 1.0, max: 3.0 });
        assert_eq!(of(&[4.0, 1.0, 2.0, 3.0]), Spread { median: 2.5, min: 1.0, max: 4.0 });
        assert_eq!(of(&[7.0]), Spread { median: 7.0, min: 7.0, max: 7.0 });
        assert_eq!(of(&[]), Spread::default());
    }
}
