//! The one pool of values for arguments, headers, bindings and properties.

use amqp_codec::{Array, Decimal, LongStr, Table, Value, table};

use super::super::names::Names;
use super::dice::Dice;

/// The extremes of each type of integer. Neighbours are unlike, since a run takes them in turn.
#[rustfmt::skip]
const NUMBERS: [i128; 18] = [
    -1, 0, i64::MAX as _, 255, 1 << 32, 1, i64::MIN as _, 256, u32::MAX as _, i8::MIN as _, 2,
    i32::MAX as _, i16::MIN as _, u16::MAX as _, i8::MAX as _, i32::MIN as _, i16::MAX as _,
    u64::MAX as _,
];

/// The numbers of the pool that fit into a field.
pub(super) fn numbers<T: TryFrom<i128>>() -> Vec<T> {
    let fitting = NUMBERS.into_iter().flat_map(T::try_from);
    fitting.collect()
}

/// The number as each type that can hold it, the narrowest first.
fn forms(number: i64) -> Vec<Value<'static>> {
    let narrow = [
        number.try_into().map(Value::I8),
        number.try_into().map(Value::U8),
        number.try_into().map(Value::I16),
        number.try_into().map(Value::U16),
        number.try_into().map(Value::I32),
        number.try_into().map(Value::U32),
    ];
    narrow
        .into_iter()
        .flatten()
        .chain([number.into()])
        .collect()
}

/// The same entries, with a random type for each integer.
pub(super) fn retype(dice: &mut Dice, table: &Table<'static>) -> Table<'static> {
    let entries = table.iter().map(|(key, value)| match value.as_i64() {
        Some(number) => (key, dice.pick(&forms(number))),
        None => (key, value),
    });
    entries.collect()
}

/// Each type of value, its extremes, and texts that a conversion may take for something else.
pub(super) fn values(names: &Names) -> Vec<Value<'static>> {
    let not_text = LongStr::from(vec![0xff_u8, 0, 0xfe]);
    let (scale, value) = (2, 1234);
    // In the header `CC`, the texts of an array are names of queues.
    let own = Value::from(String::from(&names.own("text")));

    let integers = numbers().into_iter().map(|number| forms(number).remove(0));
    let mut all = Vec::from_iter(integers);
    all.extend([true.into(), false.into(), Value::Void]);
    all.extend([1.5, f32::MAX].map(Value::F32));
    all.extend([1.0, -0.1, f64::MIN].map(Value::F64));
    all.extend([0, 1_000_000, u64::MAX].map(Value::Timestamp));
    all.extend(["", "1", "true", "ünï"].map(Value::from));
    all.extend(["t".repeat(256), "t".repeat(4000) + "é"].map(Value::from));
    all.extend([
        Value::Decimal(Decimal { scale, value }),
        Value::LongStr(not_text.clone()),
        Value::Bytes(not_text),
        Array::default().into(),
        Array::from([Value::from(1), own]).into(),
        Table::default().into(),
        table! { "n" => table! { "t" => "a" }, "k" => true }.into(),
    ]);
    all
}
