//! Makes keys and tables from few words and numbers, so that they often match or nearly match.

use arbitrary::{Result, Unstructured};

use crate::model::{Entries, Plain};

const WORDS: [&str; 10] = ["a", "#", "*", "b", "", "ab", "A", "a*", "#a", "##"];
const NAMES: [&str; 10] = [
    "a",
    "x-match",
    "b",
    "x-a",
    "c",
    "xa",
    "x-",
    "",
    "A",
    "x-matches",
];
const TEXTS: [&str; 7] = ["any", "all", "any-with-x", "all-with-x", "", "ANY", "1"];
const INTEGERS: [i64; 6] = [0, 1, -1, 255, 1 << 53, (1 << 53) + 1];
const FLOATS: [f64; 6] = [0.0, 1.0, -0.0, 0.1, f64::NAN, f64::INFINITY];

/// Sorting changes its method above 20 items.
const MAX_ENTRIES: u8 = 40;
const MAX_DEPTH: u8 = 3;

/// The pattern of a binding, and a routing key that matches it but for a few changes.
pub(super) fn pattern_and_key(choices: &mut Unstructured<'_>) -> Result<(String, String)> {
    let count: u8 = choices.int_in_range(0..=9)?;
    let pattern: Vec<&str> = words(count, choices)?;
    let mut key: Vec<&str> = Vec::new();
    for word in &pattern {
        match *word {
            "*" => key.extend(words(1, choices)?),
            "#" => key.extend(words(choices.int_in_range(0..=3)?, choices)?),
            word => key.push(word),
        }
    }
    for _ in 0..choices.int_in_range(0..=3)? {
        let new: &str = choices.choose(&WORDS)?;
        if let Some(word) = change_list(&mut key, new, choices)? {
            *word = new;
        }
    }
    Ok((pattern.join("."), key.join(".")))
}

fn words(count: u8, choices: &mut Unstructured<'_>) -> Result<Vec<&'static str>> {
    (0..count)
        .map(|_| choices.choose(&WORDS).copied())
        .collect()
}

/// A table, and a copy of it after a few changes.
pub(super) fn tables(choices: &mut Unstructured<'_>) -> Result<(Entries, Entries)> {
    let count: u8 = choices.int_in_range(0..=MAX_ENTRIES)?;
    let first: Entries = (0..count)
        .map(|_| entry(choices, MAX_DEPTH))
        .collect::<Result<_>>()?;
    let mut second: Entries = first.clone();
    for _ in 0..choices.int_in_range(0..=4)? {
        change_table(&mut second, choices)?;
    }
    Ok((first, second))
}

fn entry(choices: &mut Unstructured<'_>, depth: u8) -> Result<(Vec<u8>, Plain)> {
    Ok((
        choices.choose(&NAMES)?.as_bytes().to_vec(),
        value(choices, depth)?,
    ))
}

fn value(choices: &mut Unstructured<'_>, depth: u8) -> Result<Plain> {
    let (kind, pick): (u8, usize) = (choices.arbitrary()?, choices.arbitrary::<u8>()?.into());
    let children = 0..if depth == 0 { 0 } else { pick % 4 };
    let text: Vec<u8> = TEXTS[pick % TEXTS.len()].into();
    let float: f64 = FLOATS[pick % FLOATS.len()];
    Ok(match kind % 11 {
        0 => Plain::Text(text),
        1 => integer(INTEGERS[pick % INTEGERS.len()], choices)?,
        2 => Plain::Void,
        3 => Plain::Table(
            children
                .map(|_| entry(choices, depth - 1))
                .collect::<Result<_>>()?,
        ),
        4 => Plain::Array(
            children
                .map(|_| value(choices, depth - 1))
                .collect::<Result<_>>()?,
        ),
        5 => Plain::Bytes(text),
        6 => Plain::F32((float as f32).to_bits()),
        7 => Plain::F64(float.to_bits()),
        8 => Plain::Bool(pick % 2 == 1),
        9 => Plain::Timestamp(pick as u64 % 2),
        _ => Plain::Decimal(pick as u8 % 2, pick as i32 / 2 % 2),
    })
}

/// An integer of any type. If the type cannot hold `number`, it has the same lowest bytes.
fn integer(number: i64, choices: &mut Unstructured<'_>) -> Result<Plain> {
    let forms: [(u8, i64); 7] = [
        (b'l', number),
        (b'b', (number as i8).into()),
        (b'B', (number as u8).into()),
        (b's', (number as i16).into()),
        (b'u', (number as u16).into()),
        (b'I', (number as i32).into()),
        (b'i', (number as u32).into()),
    ];
    let (tag, number) = *choices.choose(&forms)?;
    Ok(Plain::Integer(tag, number))
}

fn change_table(entries: &mut Entries, choices: &mut Unstructured<'_>) -> Result<()> {
    let new: (Vec<u8>, Plain) = entry(choices, 1)?;
    match change_list(entries, new, choices)? {
        Some((_, value)) => change_value(value, choices),
        None => Ok(()),
    }
}

/// Inserts `new`, removes an item or changes the order, or returns an item for the caller to change.
fn change_list<'a, T>(
    items: &'a mut Vec<T>,
    new: T,
    choices: &mut Unstructured<'_>,
) -> Result<Option<&'a mut T>> {
    let place: usize = choices.int_in_range(0..=items.len())?;
    match choices.int_in_range(0..=5)? {
        0..=1 => return Ok(items.get_mut(place)),
        2 => items.rotate_left(place),
        3 if place < items.len() => drop(items.remove(place)),
        4 if place < items.len() => items[place] = new,
        _ => items.insert(place, new),
    }
    Ok(None)
}

/// Changes something inside the value, or gives it a related type.
fn change_value(changed: &mut Plain, choices: &mut Unstructured<'_>) -> Result<()> {
    *changed = match changed {
        Plain::Table(entries) => return change_table(entries, choices),
        Plain::Array(values) => {
            let new: Plain = value(choices, 1)?;
            return change_list(values, new, choices)?
                .map_or(Ok(()), |value| change_value(value, choices));
        }
        _ if choices.arbitrary()? => value(choices, 0)?,
        Plain::Integer(_, number) => integer(*number, choices)?,
        Plain::Text(bytes) => Plain::Bytes(bytes.clone()),
        Plain::Bytes(bytes) => Plain::Text(bytes.clone()),
        Plain::F32(bits) => Plain::F64(f64::from(f32::from_bits(*bits)).to_bits()),
        Plain::F64(bits) => Plain::F64(*bits ^ (1 << 63)),
        Plain::Bool(value) => Plain::Integer(b'B', (*value).into()),
        Plain::Timestamp(seconds) => Plain::Integer(b'l', *seconds as i64),
        Plain::Decimal(..) | Plain::Void => Plain::Void,
    };
    Ok(())
}
