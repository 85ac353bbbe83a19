//! A second reading of the wire, which gives the targets their expected answers. It is slow and
//! recursive, and takes only the types of errors and limits from the codec.

mod frames;
#[rustfmt::skip]
mod generated;
mod payloads;
mod reader;
mod spec;
mod tables;

pub(crate) use frames::{BODY, HEADER, HEARTBEAT, METHOD};
pub(crate) use frames::{check_payload, read_frame, reply_code, write_frame, write_message};
pub(crate) use generated::{PROPERTIES, REPLY_CODES};
pub(crate) use payloads::{BASIC, FIXED_FIELDS, Field, Header, Method, SMALL_BODY, write_header};
pub(crate) use payloads::{read_header, read_method, read_properties};
#[cfg(feature = "differential")]
pub(crate) use spec::Type;
pub(crate) use spec::{CodeKind, FieldSpec, MethodSpec, Mode};
pub(crate) use tables::{Entries, Plain, limits_to_try, read_table, split_entries, write_table};
