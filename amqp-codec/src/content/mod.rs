//! Messages on the wire. The specification calls them contents: a method such as `basic.publish`, a content header, and
//! the body.
//!
//! [`Assembler`] collects the frames of a content, and [`encode`] writes them.

mod assembler;
mod encode;
mod header;
mod properties;
mod receive;
mod small;

pub use assembler::{Assembler, Content, ContentError};
pub use encode::{
    PublishFields, body_chunks, encode, encode_head, encode_publish, encoded_len, relay_head,
    relayed_header_len,
};
pub use header::{Announced, ContentHeader};
pub use properties::{Property, PropertyBuf, RawProperties};
pub use receive::{ReceiveError, Received};
pub use small::SmallContent;

/// The longest body in bytes that shares one allocation with the rest of its content.
const SMALL_BODY: usize = 8 << 10;
