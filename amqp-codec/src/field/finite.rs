use alloc::vec;
use alloc::vec::Vec;

use super::array::ArrayIter;
use super::table::TableIter;
use super::{Table, Value};

impl Table<'_> {
    /// Whether the table contains an infinite or NaN float, at any depth. If a client sends such a float, RabbitMQ
    /// closes the connection with reply code 541.
    pub fn has_non_finite(&self) -> bool {
        any_non_finite(vec![Nested::Table(self.as_bytes())])
    }
}

impl Value<'_> {
    /// Whether the value is an infinite or NaN float, or contains such a float at any depth.
    pub fn has_non_finite(&self) -> bool {
        match self {
            Value::Table(table) => any_non_finite(vec![Nested::Table(table.as_bytes())]),
            Value::Array(array) => any_non_finite(vec![Nested::Array(array.as_bytes())]),
            Value::F32(value) => !value.is_finite(),
            Value::F64(value) => !value.is_finite(),
            _ => false,
        }
    }
}

fn any_non_finite(mut pending: Vec<Nested<'_>>) -> bool {
    while let Some(next) = pending.pop() {
        let found = match next {
            Nested::Table(content) => {
                TableIter::over(content).any(|(_, value)| is_non_finite(value, &mut pending))
            }
            Nested::Array(content) => {
                ArrayIter::over(content).any(|value| is_non_finite(value, &mut pending))
            }
        };
        if found {
            return true;
        }
    }
    false
}

/// A table or array that has not been searched yet. The search uses a work list, because recursion would overflow the
/// stack for deeply nested tables.
enum Nested<'t> {
    Table(&'t [u8]),
    Array(&'t [u8]),
}

fn is_non_finite<'t>(value: Value<'t>, pending: &mut Vec<Nested<'t>>) -> bool {
    match value {
        Value::F32(value) => return !value.is_finite(),
        Value::F64(value) => return !value.is_finite(),
        Value::Table(table) => pending.extend(table.into_borrowed().map(Nested::Table)),
        Value::Array(array) => pending.extend(array.into_borrowed().map(Nested::Array)),
        _ => {}
    }
    false
}
