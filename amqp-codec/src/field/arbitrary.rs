//! Implements `Arbitrary` for tables, arrays and values. The results cover what peers may send: every type tag,
//! booleans other than 0 and 1, duplicate keys, and strings that are not UTF-8. The module writes the encoded bytes
//! directly, because the public constructors cannot produce all of these cases.

#![expect(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    reason = "only fuzzers use this code, and the tables are small"
)]

use alloc::vec::Vec;

use arbitrary::{Arbitrary, Error, Result, Unstructured};

use super::grammar::raw_value;
use super::{Array, RawTable, Table, Value};
use crate::{Limits, ShortStr};

/// The maximum depth of nested tables and arrays.
const MAX_DEPTH: usize = 8;
/// The maximum number of entries in each table or array.
const MAX_ENTRIES: usize = 16;

/// The keys to choose from. The list is short, so that duplicate keys are likely.
const KEYS: &[ShortStr<'static>] = &[
    ShortStr::EMPTY,
    ShortStr::from_static("a"),
    ShortStr::from_static("b"),
    ShortStr::from_static("x-death"),
    ShortStr::from_static("CC"),
];

const SCALAR_TAGS: &[u8] = b"tbBsuIilLfdDSTVx";
const CONTAINER_TAGS: &[u8] = b"AF";

/// Generates a valid table that has at most eight nesting levels and stays within the default [`Limits`].
impl<'a> Arbitrary<'a> for Table<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let mut content = Vec::new();
        put_entries(u, &mut content, MAX_DEPTH)?;
        table(&content)
    }
}

/// Generates a valid [`Table`] half of the time, and arbitrary bytes otherwise.
impl<'a> Arbitrary<'a> for RawTable<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        match u.arbitrary()? {
            true => u.arbitrary::<Table<'_>>().map(Self::from),
            false => u.arbitrary().map(Self::from_bytes),
        }
    }
}

/// Generates a valid array that has at most seven nesting levels.
impl<'a> Arbitrary<'a> for Array<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        match single_value(u, b"A")? {
            Value::Array(array) => Ok(array),
            _ => Err(Error::IncorrectFormat),
        }
    }
}

/// Generates a value of any type. Generated tables and arrays are valid.
impl<'a> Arbitrary<'a> for Value<'a> {
    fn arbitrary(u: &mut Unstructured<'a>) -> Result<Self> {
        let tags = [SCALAR_TAGS, CONTAINER_TAGS].concat();
        single_value(u, &tags)
    }
}

/// Generates a value whose type tag is one of `tags`, by writing and decoding a table with a single entry.
fn single_value<'a>(u: &mut Unstructured<'_>, tags: &[u8]) -> Result<Value<'a>> {
    let mut content = Vec::from([0]);
    put_value(u, &mut content, tags, MAX_DEPTH - 1)?;
    let table = table(&content)?;
    let value = table.get("").ok_or(Error::IncorrectFormat)?;
    Ok(value.into_owned())
}

fn table(content: &[u8]) -> Result<Table<'static>> {
    let table = Table::decode(content, &Limits::default());
    // Decoding cannot fail, because the generated table is valid and within the limits.
    let table = table.map_err(|_| Error::IncorrectFormat)?;
    Ok(table.into_owned())
}

fn put_entries(u: &mut Unstructured<'_>, out: &mut Vec<u8>, depth: usize) -> Result<()> {
    put_repeatedly(u, out, |u, out| {
        match u.arbitrary()? {
            true => u.choose(KEYS)?.encode(out),
            false => u.arbitrary::<ShortStr<'_>>()?.encode(out),
        }
        put_any_value(u, out, depth)
    })
}

fn put_any_value(u: &mut Unstructured<'_>, out: &mut Vec<u8>, depth: usize) -> Result<()> {
    let inner = depth - 1;
    match inner > 0 && u.ratio(1, 4)? {
        true => put_value(u, out, CONTAINER_TAGS, inner),
        false => put_value(u, out, SCALAR_TAGS, inner),
    }
}

/// Writes one of `tags`, followed by a value of that type with at most `depth` nesting levels.
fn put_value(u: &mut Unstructured<'_>, out: &mut Vec<u8>, tags: &[u8], depth: usize) -> Result<()> {
    let tag = *u.choose(tags)?;
    out.push(tag);
    match tag {
        b'S' | b'x' => put_long(out, |out| {
            let bytes = u.arbitrary::<ShortStr<'_>>()?;
            out.extend_from_slice(bytes.as_bytes());
            Ok(())
        }),
        b'F' => put_long(out, |out| put_entries(u, out, depth)),
        b'A' => put_long(out, |out| {
            put_repeatedly(u, out, |u, out| put_any_value(u, out, depth))
        }),
        _ => {
            // The other types have a fixed length of at most eight bytes, which the grammar knows.
            let zero = [tag, 0, 0, 0, 0, 0, 0, 0, 0];
            let (_, (_, bytes)) = raw_value(&zero).map_err(|_| Error::IncorrectFormat)?;
            let at = out.len();
            out.extend_from_slice(bytes);
            u.fill_buffer(&mut out[at..])
        }
    }
}

/// Calls `put` up to [`MAX_ENTRIES`] times. Stops early at random, or when the fuzzer's bytes run out.
fn put_repeatedly<'a>(
    u: &mut Unstructured<'a>,
    out: &mut Vec<u8>,
    mut put: impl FnMut(&mut Unstructured<'a>, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    for _ in 0..MAX_ENTRIES {
        if u.is_empty() || u.ratio(1, 4)? {
            break;
        }
        put(u, out)?;
    }
    Ok(())
}

/// Writes the output of `put` with a 32-bit length prefix.
fn put_long(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    put(out)?;
    let len = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&len.to_be_bytes());
    Ok(())
}
