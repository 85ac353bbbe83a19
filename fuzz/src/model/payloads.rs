//! Methods and content headers, read field by field as the specification lists them.

use amqp_codec::{DecodeErrorKind, Limits, MethodId};

use super::generated::{METHODS, PROPERTIES};
use super::reader::{Read, Reader, refuse};
use super::spec::{FieldSpec, MethodSpec, Type};
use super::tables::read_table_at;

/// The class whose methods carry content.
pub(crate) const BASIC: u16 = 60;
/// The bytes of a content header before its properties: class, weight and body size.
pub(crate) const FIXED_FIELDS: usize = 12;

/// The largest body that the codec keeps together with its method and header.
pub(crate) const SMALL_BODY: u64 = 8192;

/// The value of a method's field, or of a property.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Field<'a> {
    Bit(bool),
    Number(u64),
    Text(&'a [u8]),
    /// The content of a table.
    Table(&'a [u8]),
}

#[derive(Debug)]
pub(crate) struct Method<'a> {
    pub(crate) spec: &'static MethodSpec,
    pub(crate) fields: Vec<(&'static FieldSpec, Field<'a>)>,
    pub(crate) undefined_bits: u8,
    /// The offset of the octet of flags.
    pub(crate) flags_at: Option<usize>,
}

impl<'a> Method<'a> {
    pub(crate) fn field(&self, name: &str) -> Option<Field<'a>> {
        let found = self.fields.iter().find(|(spec, _)| spec.name == name);
        found.map(|(_, value)| *value)
    }
}

#[derive(Debug)]
pub(crate) struct Header<'a> {
    pub(crate) class: u16,
    pub(crate) body_size: u64,
    /// One item for each of `PROPERTIES`.
    pub(crate) properties: Vec<Option<Field<'a>>>,
}

pub(crate) fn read_method<'a>(payload: &'a [u8], limits: &Limits) -> Read<Method<'a>> {
    let mut reader: Reader<'a> = Reader::new(payload);
    let (class, method) = (reader.number(2)? as u16, reader.number(2)? as u16);
    let Some(spec) = METHODS.iter().find(|spec| spec.id == (class, method)) else {
        return refuse(
            DecodeErrorKind::UnknownMethod(MethodId { class, method }),
            0,
        );
    };
    let mut fields: Vec<(&FieldSpec, Field<'a>)> = Vec::new();
    // No method has more than one octet of flags. Each flag takes the lowest bit that is left.
    let mut flags: Option<(u8, u8)> = None;
    let mut flags_at: Option<usize> = None;
    for field in spec.fields {
        if field.kind == Type::Bit {
            flags_at.get_or_insert(reader.at);
            let (octet, bit) = match flags {
                Some(flags) => flags,
                None => (reader.number(1)? as u8, 1),
            };
            fields.push((field, Field::Bit(octet & bit != 0)));
            flags = Some((octet & !bit, bit << 1));
            continue;
        }
        if field.kind == Type::Table {
            read_table_at(reader.clone().container()?, limits)?;
        }
        fields.push((field, read_field(field.kind, &mut reader)?));
    }
    reader.finish(Method {
        spec,
        fields,
        undefined_bits: flags.map_or(0, |(octet, _)| octet),
        flags_at,
    })
}

fn read_field<'a>(kind: Type, reader: &mut Reader<'a>) -> Read<Field<'a>> {
    match kind {
        Type::Bit | Type::Octet => reader.number(1).map(Field::Number),
        Type::Short => reader.number(2).map(Field::Number),
        Type::Long => reader.number(4).map(Field::Number),
        Type::Longlong | Type::Timestamp => reader.number(8).map(Field::Number),
        Type::Shortstr => reader.string(1).map(Field::Text),
        Type::Longstr => reader.string(4).map(Field::Text),
        Type::Table => reader.string(4).map(Field::Table),
    }
}

pub(crate) fn read_header(payload: &[u8]) -> Read<Header<'_>> {
    let mut reader: Reader<'_> = Reader::new(payload);
    let class: u16 = reader.number(2)? as u16;
    let weight: u16 = reader.number(2)? as u16;
    if weight != 0 {
        return refuse(DecodeErrorKind::Weight(weight), 2);
    }
    Ok(Header {
        class,
        body_size: reader.number(8)?,
        properties: read_properties_at(reader)?,
    })
}

pub(crate) fn read_properties(bytes: &[u8]) -> Read<Vec<Option<Field<'_>>>> {
    read_properties_at(Reader::new(bytes))
}

/// The entries of `headers` are not checked.
fn read_properties_at(mut reader: Reader<'_>) -> Read<Vec<Option<Field<'_>>>> {
    let flags: u16 = reader.number(2)? as u16;
    let undefined: u16 = flags & (u16::MAX >> PROPERTIES.len());
    if undefined != 0 {
        return refuse(DecodeErrorKind::PropertyFlags(undefined), reader.at - 2);
    }
    let mut properties: Vec<Option<Field<'_>>> = Vec::new();
    for (place, property) in PROPERTIES.iter().enumerate() {
        let is_set: bool = flags & (0x8000 >> place) != 0;
        let value = is_set.then(|| read_field(property.kind, &mut reader));
        properties.push(value.transpose()?);
    }
    reader.finish(properties)
}

/// The payload of a header frame, from the encoded properties.
pub(crate) fn write_header(body_size: u64, properties: &[u8]) -> Vec<u8> {
    let weight: [u8; 2] = [0, 0];
    [
        &BASIC.to_be_bytes()[..],
        &weight,
        &body_size.to_be_bytes(),
        properties,
    ]
    .concat()
}
