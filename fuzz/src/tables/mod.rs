mod serde;

use amqp_codec::{Array, Limits, RawTable, ShortStr, Table, TooLong, Value};

use crate::answers::{agree, entries_of, plain};
use crate::encoded;
use crate::model::{self, Entries, Plain};

pub(crate) use serde::{has_key_that_is_no_text, through_serde};

/// The content of a table behind two bytes of limits. It is read or refused as the model says, also
/// at the limits that it just meets. What is read can be searched, copied, changed and converted.
pub fn tables(data: &[u8]) {
    let Some(([depth, entries], content)) = data.split_first_chunk() else {
        return;
    };
    let chosen: Limits = Limits::default()
        .table_depth(u16::from(*depth))
        .table_entries(u32::from(*entries));
    let raw: RawTable<'_> = RawTable::from_bytes(content);
    assert!(!format!("{raw:?}").contains(char::is_control));
    let decode = |limits: &Limits| agree(raw.decode(limits), model::read_table(content, limits));
    for limits in model::limits_to_try(content) {
        decode(&limits);
    }
    if let Some((table, entries)) = decode(&chosen) {
        assert_eq!(table.as_bytes(), content);
        check_reading(&table, &entries);
        check_changes(&table, &entries);
        serde::check_serde(&table, &entries);
    }
}

fn check_reading(table: &Table<'_>, entries: &Entries) {
    assert_eq!(entries_of(table), *entries);
    assert_eq!(
        (table.len(), table.is_empty()),
        (entries.len(), entries.is_empty())
    );
    let has_non_finite: bool = entries.iter().any(|(_, value)| value.has_non_finite());
    assert_eq!(table.has_non_finite(), has_non_finite);

    let content: &[u8] = table.as_bytes();
    let with_length: Vec<u8> = [&(content.len() as u32).to_be_bytes(), content].concat();
    assert_eq!(
        encoded(|bytes| table.clone().into_owned().encode(bytes)),
        with_length
    );
    assert_eq!(table.encoded_len(), with_length.len());
    let rebuilt: Table<'_> = table.iter().collect();
    assert_eq!(
        model::read_table(rebuilt.as_bytes(), &Limits::UNLIMITED).as_ref(),
        Ok(entries)
    );

    for ((key, value), (_, expected)) in table.iter().zip(entries) {
        check_value(&value, expected);
        let key: &[u8] = key.as_bytes();
        let shorter: &[u8] = &key[..key.len().saturating_sub(1)];
        for key in [
            key,
            shorter,
            &[key, b"x"].concat(),
            &key.to_ascii_uppercase(),
        ] {
            let first = entries.iter().find(|(name, _)| name == key);
            check_lookup(table, key, first.map(|(_, value)| value));
        }
    }
}

/// Each getter of a table answers as the same getter of the first value with that key.
fn check_lookup(table: &Table<'_>, key: &[u8], expected: Option<&Plain>) {
    assert_eq!(table.contains_key(key), expected.is_some());
    let found: Option<Value<'_>> = table.get(key);
    assert_eq!(found.as_ref().map(plain).as_ref(), expected);
    let value: Value<'_> = found.unwrap_or(Value::Void);
    assert_eq!(table.get_bool(key), value.as_bool());
    assert_eq!(table.get_i64(key), value.as_i64());
    assert_eq!(table.get_u64(key), value.as_u64());
    assert_eq!(
        table.get_f64(key).map(f64::to_bits),
        value.as_f64().map(f64::to_bits)
    );
    assert_eq!(table.get_str(key), value.as_str());
    assert_eq!(table.get_bytes(key), value.as_bytes());
    assert_eq!(table.get_timestamp(key), value.as_timestamp());
    assert_eq!(table.get_table(key).as_ref(), value.as_table());
    assert_eq!(table.get_array(key).as_ref(), value.as_array());
}

fn check_value(value: &Value<'_>, expected: &Plain) {
    assert_eq!(plain(&value.clone().into_owned()), *expected);
    assert_eq!(value.has_non_finite(), expected.has_non_finite());
    assert_eq!(value.as_i64(), expected.integer());
    assert_eq!(
        value.as_u64(),
        expected.integer().and_then(|number| number.try_into().ok())
    );
    assert_eq!(
        value.as_f64().map(f64::to_bits),
        expected.float().map(f64::to_bits)
    );
    assert_eq!(value.as_bytes(), expected.bytes());

    // Of the other getters, only the one for this type answers.
    let answers: [Option<Plain>; 5] = [
        value.as_bool().map(Plain::Bool),
        value.as_timestamp().map(Plain::Timestamp),
        value.as_str().map(|text| Plain::Text(text.into())),
        value.as_table().map(entries_of).map(Plain::Table),
        value.as_array().map(elements).map(Plain::Array),
    ];
    let has_getter: bool = match expected {
        Plain::Bool(_) | Plain::Timestamp(_) | Plain::Table(_) | Plain::Array(_) => true,
        Plain::Text(bytes) => str::from_utf8(bytes).is_ok(),
        _ => false,
    };
    assert_eq!(
        Vec::from_iter(answers.iter().flatten()),
        Vec::from_iter(has_getter.then_some(expected))
    );
}

/// Reads an array by index, from a copy that was built with `push`.
fn elements(array: &Array<'_>) -> Vec<Plain> {
    let mut copy: Array<'_> = array.iter().take(array.len().saturating_sub(1)).collect();
    if let Some(last) = array.iter().last() {
        copy.push(last);
    }
    assert_eq!(copy.is_empty(), copy.iter().next().is_none());
    let values = (0..).map_while(|index| copy.get(index));
    values.map(|value| plain(&value)).collect()
}

/// `insert` replaces the first entry with its key, and `remove` takes all. The others keep their bytes.
fn check_changes(table: &Table<'_>, entries: &Entries) {
    let before: Vec<(&[u8], &[u8])> = model::split_entries(table.as_bytes());
    let keys = [before.first(), before.last()].into_iter().flatten();
    for key in keys.map(|(key, _)| *key).chain([&[b'k'; 255][..]]) {
        let first: Option<usize> = before.iter().position(|(name, _)| *name == key);

        let new: Vec<u8> = model::write_table(&[(key.to_vec(), Plain::Integer(b's', 7))]);
        let mut expected: Vec<&[u8]> = before.iter().map(|(_, entry)| *entry).collect();
        match first {
            Some(index) => expected[index] = &new,
            None => expected.push(&new),
        }
        let mut changed: Table<'_> = table.clone();
        assert_eq!(changed.insert(key, 7_i16), Ok(()));
        assert_eq!(changed.as_bytes(), expected.concat());

        let others = before.iter().filter(|(name, _)| *name != key);
        let expected: Vec<&[u8]> = others.map(|(_, entry)| *entry).collect();
        let mut changed: Table<'_> = table.clone();
        let removed: Option<Plain> = changed.remove(key).as_ref().map(plain);
        assert_eq!(removed.as_ref(), first.map(|index| &entries[index].1));
        assert_eq!(changed.as_bytes(), expected.concat());
    }
    let too_long: [u8; ShortStr::MAX_LEN + 1] = [b'k'; 256];
    assert_eq!(
        table.clone().insert(&too_long, 7_i16),
        Err(TooLong { len: 256 })
    );
}
