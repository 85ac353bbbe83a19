//! Comparisons between two values of one setting.

use amqp_codec::Value;

/// Whether `value` is less than `other`. As in Erlang, any number is less than a string.
pub(super) fn is_less(value: &Value<'_>, other: &Value<'_>) -> bool {
    if let (Some(integer), Some(other)) = (value.as_i64(), other.as_i64()) {
        return integer < other;
    }
    match (number(value), number(other)) {
        (Some(number), Some(other)) => number < other,
        (Some(_), None) => true,
        (None, _) => false,
    }
}

/// Whether `limit` wins over `other` as a delivery limit of 4.0 or later. A negative limit means
/// no limit, so the greater value wins if either is negative.
pub(super) fn is_stricter_delivery_limit(limit: &Value<'_>, other: &Value<'_>) -> bool {
    let is_negative = |value| is_less(value, &Value::I64(0));
    match is_negative(limit) || is_negative(other) {
        true => is_less(other, limit),
        false => is_less(limit, other),
    }
}

fn number(value: &Value<'_>) -> Option<f64> {
    let integer = value.as_i64().map(|integer| integer as f64);
    integer.or_else(|| value.as_f64())
}
