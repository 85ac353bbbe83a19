//! Tables as trees.

use amqp_codec::{DecodeErrorKind, Limits};

use super::reader::{Read, Reader, refuse};

pub(crate) type Entries = Vec<(Vec<u8>, Plain)>;

/// A value of a table. Floats are kept as bits, so that each equals itself.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Plain {
    Bool(bool),
    /// The tag of the type, and the number.
    Integer(u8, i64),
    F32(u32),
    F64(u64),
    /// The scale and the digits.
    Decimal(u8, i32),
    Timestamp(u64),
    Text(Vec<u8>),
    Bytes(Vec<u8>),
    Void,
    Array(Vec<Plain>),
    Table(Entries),
}

impl Plain {
    pub(crate) fn integer(&self) -> Option<i64> {
        match *self {
            Plain::Integer(_, number) => Some(number),
            _ => None,
        }
    }

    pub(crate) fn float(&self) -> Option<f64> {
        match *self {
            Plain::F32(bits) => Some(f32::from_bits(bits).into()),
            Plain::F64(bits) => Some(f64::from_bits(bits)),
            _ => None,
        }
    }

    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Plain::Text(bytes) | Plain::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The values directly inside a table or an array.
    pub(crate) fn children(&self) -> Vec<&Plain> {
        match self {
            Plain::Array(values) => values.iter().collect(),
            Plain::Table(entries) => entries.iter().map(|(_, value)| value).collect(),
            _ => Vec::new(),
        }
    }

    /// Whether `holds` is true of this value, or of one at any depth inside it.
    pub(crate) fn any(&self, holds: &impl Fn(&Plain) -> bool) -> bool {
        holds(self) || self.children().iter().any(|child| child.any(holds))
    }

    pub(crate) fn has_non_finite(&self) -> bool {
        self.any(&|value| value.float().is_some_and(|float| !float.is_finite()))
    }

    /// The levels that have something in them.
    pub(crate) fn depth(&self) -> u16 {
        let depths = self.children().into_iter().map(|child| 1 + child.depth());
        depths.max().unwrap_or(0)
    }

    fn count(&self) -> u32 {
        self.children().iter().map(|child| 1 + child.count()).sum()
    }
}

/// The default limits. For a well-formed table also the lowest limits that accept it, and each of
/// those two lowered by one.
pub(crate) fn limits_to_try(content: &[u8]) -> Vec<Limits> {
    let Ok(table) = read_table(content, &Limits::UNLIMITED).map(Plain::Table) else {
        return vec![Limits::default()];
    };
    let (depth, count): (u16, u32) = (table.depth(), table.count());
    let exact: Limits = Limits::default().table_depth(depth).table_entries(count);
    vec![
        Limits::default(),
        exact,
        exact.table_depth(depth.saturating_sub(1)),
        exact.table_entries(count.saturating_sub(1)),
    ]
}

pub(crate) fn read_table(content: &[u8], limits: &Limits) -> Read<Entries> {
    read_table_at(Reader::new(content), limits)
}

pub(super) fn read_table_at(content: Reader<'_>, limits: &Limits) -> Read<Entries> {
    Walk { limits, count: 0 }.table(content, 1)
}

/// The key and all bytes of each entry, up to the first that is malformed. Does not look into
/// nested tables and arrays.
pub(crate) fn split_entries(content: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut reader: Reader<'_> = Reader::new(content);
    let next = || {
        let start: usize = reader.at;
        let key: &[u8] = reader.string(1).ok()?;
        match reader.number(1).ok()? as u8 {
            b'F' | b'A' => reader.container().map(drop).ok()?,
            tag => scalar(tag, &mut reader).map(drop).ok()?,
        }
        Some((key, &content[start..reader.at]))
    };
    std::iter::from_fn(next).collect()
}

struct Walk<'a> {
    limits: &'a Limits,
    /// The entries and elements so far, at all depths.
    count: u32,
}

impl Walk<'_> {
    fn table(&mut self, mut content: Reader<'_>, depth: u16) -> Read<Entries> {
        let mut entries: Entries = Vec::new();
        while !content.rest().is_empty() {
            self.admit(depth, content.at)?;
            let key: Vec<u8> = content.string(1)?.to_vec();
            entries.push((key, self.value(&mut content, depth)?));
        }
        Ok(entries)
    }

    fn array(&mut self, mut content: Reader<'_>, depth: u16) -> Read<Vec<Plain>> {
        let mut values: Vec<Plain> = Vec::new();
        while !content.rest().is_empty() {
            self.admit(depth, content.at)?;
            values.push(self.value(&mut content, depth)?);
        }
        Ok(values)
    }

    fn admit(&mut self, depth: u16, at: usize) -> Read<()> {
        self.count += 1;
        if depth > self.limits.table_depth {
            return refuse(DecodeErrorKind::TableTooDeep(self.limits.table_depth), at);
        }
        if self.count > self.limits.table_entries {
            return refuse(DecodeErrorKind::TableTooLong(self.limits.table_entries), at);
        }
        Ok(())
    }

    fn value(&mut self, reader: &mut Reader<'_>, depth: u16) -> Read<Plain> {
        match reader.number(1)? as u8 {
            b'F' => self.table(reader.container()?, depth + 1).map(Plain::Table),
            b'A' => self.array(reader.container()?, depth + 1).map(Plain::Array),
            tag => scalar(tag, reader),
        }
    }
}

/// Reads what follows the tag of a value that is neither a table nor an array.
fn scalar(tag: u8, reader: &mut Reader<'_>) -> Read<Plain> {
    Ok(match tag {
        b't' => Plain::Bool(reader.number(1)? != 0),
        b'b' => Plain::Integer(tag, (reader.number(1)? as i8).into()),
        b's' => Plain::Integer(tag, (reader.number(2)? as i16).into()),
        b'I' => Plain::Integer(tag, (reader.number(4)? as i32).into()),
        b'B' | b'u' | b'i' => Plain::Integer(tag, reader.number(width(tag))? as i64),
        b'l' | b'L' => Plain::Integer(b'l', reader.number(8)? as i64),
        b'f' => Plain::F32(reader.number(4)? as u32),
        b'd' => Plain::F64(reader.number(8)?),
        b'D' => {
            let both: u64 = reader.number(5)?;
            Plain::Decimal((both >> 32) as u8, both as i32)
        }
        b'T' => Plain::Timestamp(reader.number(8)?),
        b'S' => Plain::Text(reader.string(4)?.to_vec()),
        b'x' => Plain::Bytes(reader.string(4)?.to_vec()),
        b'V' => Plain::Void,
        _ => return refuse(DecodeErrorKind::UnknownFieldType(tag), reader.at - 1),
    })
}

/// The bytes of an integer with this tag.
fn width(tag: u8) -> usize {
    match tag {
        b'b' | b'B' => 1,
        b's' | b'u' => 2,
        b'I' | b'i' => 4,
        _ => 8,
    }
}

/// The content of a table, without its length.
pub(crate) fn write_table(entries: &[(Vec<u8>, Plain)]) -> Vec<u8> {
    let mut content: Vec<u8> = Vec::new();
    for (key, value) in entries {
        content.push(key.len() as u8);
        content.extend_from_slice(key);
        content.extend_from_slice(&write_value(value));
    }
    content
}

fn write_value(value: &Plain) -> Vec<u8> {
    let fixed = |tag: u8, bytes: &[u8]| [&[tag], bytes].concat();
    let long =
        |tag: u8, bytes: &[u8]| [&[tag], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat();
    match value {
        Plain::Bool(value) => vec![b't', u8::from(*value)],
        Plain::Integer(tag, number) => fixed(*tag, &number.to_be_bytes()[8 - width(*tag)..]),
        Plain::F32(bits) => fixed(b'f', &bits.to_be_bytes()),
        Plain::F64(bits) => fixed(b'd', &bits.to_be_bytes()),
        Plain::Decimal(scale, digits) => fixed(b'D', &fixed(*scale, &digits.to_be_bytes())),
        Plain::Timestamp(seconds) => fixed(b'T', &seconds.to_be_bytes()),
        Plain::Text(bytes) => long(b'S', bytes),
        Plain::Bytes(bytes) => long(b'x', bytes),
        Plain::Void => vec![b'V'],
        Plain::Array(values) => long(b'A', &Vec::from_iter(values.iter().flat_map(write_value))),
        Plain::Table(entries) => long(b'F', &write_table(entries)),
    }
}
