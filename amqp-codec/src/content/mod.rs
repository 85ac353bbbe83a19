//! Messages on the wire, which the specification calls contents. A content is sent as a method such as `basic.publish`,
//! followed by a content header and the body.
//!
//! [`Assembler`] collects the frames of a content, and [`encode`] writes them.

mod assembler;
mod buffers;
mod encode;
mod header;
mod properties;
mod receive;
#[cfg(feature = "serde")]
mod serde;
mod small;

pub use assembler::{Assembler, Content, ContentError};
pub use buffers::BodyBuffers;
pub use encode::{
    PublishFields, body_chunks, encode, encode_head, encode_publish, encoded_len, relay_head,
    relayed_header_len,
};
pub use header::{Announced, ContentHeader};
pub use properties::{Property, PropertyBuf, RawProperties};
pub use receive::{ReceiveError, Received};
pub use small::SmallContent;

/// The maximum size in bytes of a small body, which is stored in the same allocation as the rest of its content.
const SMALL_BODY: usize = 8 << 10;
