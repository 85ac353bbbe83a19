//! Field tables: the typed key-value lists in arguments, headers and capabilities.
//!
//! A table is stored in its encoded form. Reading a value decodes only that value, and inserting encodes only the new
//! entry. A relayed table therefore keeps its exact bytes. This preserves the order of entries, duplicate keys, the
//! type tag of 64-bit integers (`l` or `L`), booleans other than 0 and 1, and strings that are not UTF-8.
//!
//! ```
//! use amqp_codec::{Limits, RawTable, Value, table};
//!
//! let arguments = table! {
//!     "x-max-length" => 10,
//!     "x-overflow" => "reject-publish",
//!     "nested" => table! { "on" => true },
//! };
//! assert_eq!(arguments.get_i64("x-max-length"), Some(10));
//! assert_eq!(arguments.get("x-overflow"), Some(Value::from("reject-publish")));
//!
//! // A table from a peer is not checked until it is decoded.
//! let raw = RawTable::from_bytes(arguments.as_bytes());
//! assert_eq!(raw.decode(&Limits::default()), Ok(arguments.clone()));
//! ```

#[cfg(feature = "arbitrary")]
mod arbitrary;
mod array;
mod check;
mod compare;
mod finite;
mod grammar;
#[cfg(feature = "serde")]
mod serde;
mod table;
mod value;

pub use array::{Array, ArrayIter};
pub use compare::TableMap;
#[cfg(feature = "serde")]
pub use serde::SerdeError;
pub use table::{RawTable, Table, TableIter};
pub(crate) use table::{get, keys, locate_entry, write_entry};
pub use value::{Decimal, Value};
