use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

use bytes::{Buf as _, Bytes};
use thiserror::Error;

use super::header::{Announced, FIXED_FIELDS_LEN};
use super::{BodyBuffers, RawProperties, SmallContent};
use crate::basic::Properties;
use crate::redacted::{Length, WithoutHeaderValues};
use crate::{DecodeError, EncodeError, Limits, MethodId, ReplyCode, Table};

/// Assembles contents from the frames received on one channel. A content is a message: a method, a content header and a
/// body.
///
/// `M` is the data that the caller keeps about the method, such as the method itself or its delivery tag. The assembler
/// refuses frames that arrive in the wrong order.
///
/// An assembled [`Content`] owns its bytes, and needs a single allocation if its body has at most
/// [`SMALL_BODY`](Self::SMALL_BODY) bytes. Memory use grows with the bytes that have arrived, not with the body size
/// that the header announces.
pub struct Assembler<M> {
    state: State<M>,
    /// A reusable buffer for the content in progress. It holds the method's strings (see [`Self::start`]) and the
    /// properties, followed by the body if the body is small.
    scratch: Vec<u8>,
}

/// Shows the method of the message in progress, but none of its bytes.
impl<M: fmt::Debug> fmt::Debug for Assembler<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (method, large_body_len) = match &self.state {
            State::Idle | State::Skipping { .. } => (None, 0),
            State::Header { method, .. } => (Some(method), 0),
            State::Body {
                method, large_body, ..
            } => (Some(method), large_body.len()),
        };
        f.debug_struct("Assembler")
            .field("method", &method)
            .field("scratch", &Length(self.scratch.len()))
            .field("large_body", &Length(large_body_len))
            .finish_non_exhaustive()
    }
}

/// The frame that the assembler expects next: a method (`Idle`), a content header or a body frame. The state `Body` is
/// skipped if the header announces an empty body. In the state `Skipping`, body frames are only counted.
enum State<M> {
    Idle,
    Header {
        method: M,
        strings: StringEnds,
    },
    Body {
        method: M,
        layout: Layout,
        size: u64,
        large_body: Vec<u8>,
    },
    Skipping {
        size: u64,
        received: u64,
    },
}

/// The end offset of each string in a content's buffer.
type StringEnds = [u32; MAX_STRINGS];

const MAX_STRINGS: usize = 4;

/// The offsets within a content's buffer, which holds the strings, the properties and a small body, in this order.
#[derive(Debug, Clone, Copy)]
struct Layout {
    strings: StringEnds,
    body: u32,
}

impl Layout {
    fn properties_start(&self) -> usize {
        self.strings[MAX_STRINGS - 1] as usize
    }
}

/// The reason why frames cannot be assembled: they are in the wrong order, or the class or body size is not acceptable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ContentError {
    /// A method arrived before the content was complete.
    #[error("method frame before the content was complete")]
    UnexpectedMethod,
    /// A content header arrived without a method before it.
    #[error("content header without a method before it")]
    UnexpectedHeader,
    /// A body frame arrived without a header before it, or after a complete body.
    #[error("content body without a header before it")]
    UnexpectedBody,
    /// A content header has a class other than `basic`.
    #[error("content header of class {0}")]
    WrongClass(u16),
    /// The body is longer than the header announced.
    #[error("content body has at least {size} bytes, but its header announced {announced}")]
    BodyTooLong {
        /// The number of body bytes received, including the frame that caused the error.
        size: u64,
        /// The length that the header announced, in bytes.
        announced: u64,
    },
    /// The header announced a body that is longer than [`Limits::body_max`].
    #[error("content body of {size} bytes is above the limit of {max}")]
    TooLarge {
        /// The length that the header announced, in bytes.
        size: u64,
        /// The limit in bytes.
        max: u64,
    },
}

impl ContentError {
    /// The code to close the connection with. After [`TooLarge`](Self::TooLarge), it is enough to close the channel.
    pub fn reply_code(&self) -> ReplyCode {
        match self {
            Self::UnexpectedMethod
            | Self::UnexpectedHeader
            | Self::UnexpectedBody
            | Self::WrongClass(_) => ReplyCode::UNEXPECTED_FRAME,
            Self::BodyTooLong { .. } => ReplyCode::FRAME_ERROR,
            Self::TooLarge { .. } => ReplyCode::CONTENT_TOO_LARGE,
        }
    }
}

impl<M> Assembler<M> {
    /// The maximum size in bytes of a small body, which is stored in the same allocation as the strings and properties.
    pub const SMALL_BODY: usize = super::SMALL_BODY;

    /// The scratch buffer is reused for the next content only if its capacity is at most this many bytes.
    const MAX_RETAINED_CAPACITY: usize = 2 * Self::SMALL_BODY;

    /// Creates an idle assembler. Does not allocate.
    pub const fn new() -> Self {
        Self {
            state: State::Idle,
            scratch: Vec::new(),
        }
    }

    /// Returns true if no content is in progress, which means that the next frame may be a method.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Whether the assembler waits for more of a body that it [skips](Self::skip).
    pub fn is_skipping(&self) -> bool {
        matches!(self.state, State::Skipping { .. })
    }

    /// The method of the content in progress, if there is one.
    pub fn method_mut(&mut self) -> Option<&mut M> {
        match &mut self.state {
            State::Idle | State::Skipping { .. } => None,
            State::Header { method, .. } | State::Body { method, .. } => Some(method),
        }
    }

    /// Checks that a method may arrive now. Call this function for each method received on the channel.
    ///
    /// # Errors
    /// A content is in progress.
    pub fn expect_method(&self) -> Result<(), ContentError> {
        match self.is_idle() {
            true => Ok(()),
            false => Err(ContentError::UnexpectedMethod),
        }
    }

    /// Starts a content. Copies up to four strings of the method, such as the exchange and the routing key.
    /// [`Content::string`] returns them.
    ///
    /// # Errors
    /// A content is in progress.
    pub fn start<const N: usize>(
        &mut self,
        method: M,
        strings: &[&[u8]; N],
    ) -> Result<(), ContentError> {
        self.expect_method()?;
        self.scratch.clear();
        let strings = append_strings(strings, &mut self.scratch);
        self.state = State::Header { method, strings };
        Ok(())
    }

    /// Handles a content header. `payload` is the frame payload from which `header` was decoded. Returns the complete
    /// content if the header announces an empty body.
    ///
    /// # Errors
    /// No method arrived before the header, its class is not `basic`, or the body is longer than [`Limits::body_max`].
    pub fn header(
        &mut self,
        header: impl Into<Announced>,
        payload: &[u8],
        limits: &Limits,
    ) -> Result<Option<Content<M>>, ContentError> {
        let State::Header { .. } = self.state else {
            return Err(ContentError::UnexpectedHeader);
        };
        let Announced {
            class_id,
            body_size: size,
        } = header.into();
        if class_id != MethodId::BASIC_PUBLISH.class {
            return Err(ContentError::WrongClass(class_id));
        }
        let max = limits.body_max;
        if size > max {
            return Err(ContentError::TooLarge { size, max });
        }
        let State::Header { method, strings } = core::mem::replace(&mut self.state, State::Idle)
        else {
            return Err(ContentError::UnexpectedHeader);
        };
        self.scratch
            .extend_from_slice(payload.get(FIXED_FIELDS_LEN..).unwrap_or_default());
        let layout = Layout {
            strings,
            body: position(&self.scratch),
        };
        if size == 0 {
            return Ok(Some(self.finish_small(method, layout, &[])));
        }
        self.state = State::Body {
            method,
            layout,
            size,
            large_body: Vec::new(),
        };
        Ok(None)
    }

    /// Like [`header`](Self::header), but returns the content at once, with an empty body. Pass the
    /// frames of the real body to [`body`](Self::body) as usual. It checks their lengths, keeps
    /// nothing, and returns no content.
    ///
    /// # Errors
    /// No method arrived before the header, or its class is not `basic`.
    #[cold]
    pub fn skip(
        &mut self,
        header: impl Into<Announced>,
        payload: &[u8],
    ) -> Result<Content<M>, ContentError> {
        let header = header.into();
        let empty = Announced {
            body_size: 0,
            ..header
        };
        let content = self.header(empty, payload, &Limits::UNLIMITED)?;

        if let size @ 1.. = header.body_size {
            self.state = State::Skipping { size, received: 0 };
        }
        content.ok_or(ContentError::UnexpectedHeader)
    }

    /// Handles a body frame for which no body is being assembled.
    #[cold]
    fn skip_frame(&mut self, payload: &[u8]) -> Result<(), ContentError> {
        let State::Skipping { size, received } = self.state else {
            return Err(ContentError::UnexpectedBody);
        };
        let received = received.saturating_add(payload.len() as u64);
        self.state = match received.cmp(&size) {
            Ordering::Less => State::Skipping { size, received },
            Ordering::Equal => State::Idle,
            Ordering::Greater => {
                return Err(ContentError::BodyTooLong {
                    size: received,
                    announced: size,
                });
            }
        };
        Ok(())
    }

    /// Handles the payload of a body frame. Returns the content if this frame completes it.
    ///
    /// To avoid a copy, pass the buffer that contains `payload` as `source`. The content shares that buffer if the
    /// whole body is in one frame and has more than [`SMALL_BODY`](Self::SMALL_BODY) bytes.
    ///
    /// # Errors
    /// No header arrived before the body, or the body is longer than announced.
    pub fn body(
        &mut self,
        payload: &[u8],
        source: Option<&Bytes>,
    ) -> Result<Option<Content<M>>, ContentError> {
        self.body_in(payload, source, &mut BodyBuffers::new(0))
    }

    /// Like [`body`](Self::body), but copies a large body into one of `buffers` if one fits.
    ///
    /// The body takes the whole buffer with its first byte. To bound the memory of incomplete
    /// bodies, give the buffers to only one of them at a time.
    ///
    /// # Errors
    /// Like [`body`](Self::body).
    #[inline]
    pub fn body_in(
        &mut self,
        payload: &[u8],
        source: Option<&Bytes>,
        buffers: &mut BodyBuffers,
    ) -> Result<Option<Content<M>>, ContentError> {
        let State::Body {
            layout,
            size,
            large_body,
            ..
        } = &mut self.state
        else {
            return self.skip_frame(payload).map(|()| None);
        };
        let announced = *size;
        let is_small = announced <= Self::SMALL_BODY as u64;
        #[expect(
            clippy::arithmetic_side_effects,
            reason = "`layout.body` is an earlier length of `scratch`, which has not shrunk"
        )]
        let received_before = match is_small {
            true => self.scratch.len() - layout.body as usize,
            false => large_body.len(),
        };
        #[expect(
            clippy::arithmetic_side_effects,
            reason = "lengths of values in memory"
        )]
        let received = received_before as u64 + payload.len() as u64;
        if received > announced {
            return Err(ContentError::BodyTooLong {
                size: received,
                announced,
            });
        }
        if received < announced {
            match is_small {
                true => self.scratch.extend_from_slice(payload),
                false => append_to_body(large_body, payload, announced, buffers),
            }
            return Ok(None);
        }
        let State::Body {
            method,
            layout,
            mut large_body,
            ..
        } = core::mem::replace(&mut self.state, State::Idle)
        else {
            return Err(ContentError::UnexpectedBody);
        };
        if is_small {
            return Ok(Some(self.finish_small(method, layout, payload)));
        }
        let body = match source.and_then(|source| slice_of(source, payload)) {
            Some(body) if large_body.is_empty() => body,
            _ => {
                append_to_body(&mut large_body, payload, announced, buffers);
                buffers.share(large_body)
            }
        };
        Ok(Some(Content {
            method,
            bytes: self.take_scratch(&[]),
            layout,
            large_body: Some(Box::new(body)),
        }))
    }

    /// Drops the content in progress and frees its memory. Call this function when the channel closes.
    pub fn reset(&mut self) {
        self.state = State::Idle;
        self.scratch = Vec::new();
    }

    fn finish_small(&mut self, method: M, layout: Layout, last_chunk: &[u8]) -> Content<M> {
        Content {
            method,
            bytes: self.take_scratch(last_chunk),
            layout,
            large_body: None,
        }
    }

    /// Copies the scratch buffer, followed by `last_chunk`, into one allocation without spare capacity.
    fn take_scratch(&mut self, last_chunk: &[u8]) -> Bytes {
        let bytes = [self.scratch.as_slice(), last_chunk].concat();
        if self.scratch.capacity() > Self::MAX_RETAINED_CAPACITY {
            self.scratch = Vec::new();
        }
        bytes.into()
    }
}

impl<M> Default for Assembler<M> {
    fn default() -> Self {
        Self::new()
    }
}

/// Appends the strings and returns where each of them ends.
#[inline]
fn append_strings<const N: usize>(strings: &[&[u8]; N], bytes: &mut Vec<u8>) -> StringEnds {
    const { assert!(N <= MAX_STRINGS, "a content keeps at most four strings") };
    let mut ends = [0; MAX_STRINGS];
    for (index, end) in ends.iter_mut().enumerate() {
        if let Some(string) = strings.get(index) {
            bytes.extend_from_slice(string);
        }
        *end = position(bytes);
    }
    ends
}

/// Returns the length of `bytes`, which is the offset at which the next part will be appended.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the strings and the properties each come from one frame, whose size is a u32"
)]
fn position(bytes: &[u8]) -> u32 {
    bytes.len() as u32
}

/// Appends `payload` to `body`. The capacity grows by doubling, but never beyond the announced length, so that a
/// new buffer has no spare capacity.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "lengths of values in memory; `target.max(len)` is at least `body.len()`"
)]
fn append_to_body(body: &mut Vec<u8>, payload: &[u8], announced: u64, buffers: &mut BodyBuffers) {
    if body.is_empty() && !payload.is_empty() {
        *body = buffers.take(announced).unwrap_or_default();
    }
    let len = body.len() + payload.len();
    if len > body.capacity() {
        let target = len
            .saturating_mul(2)
            .min(usize::try_from(announced).unwrap_or(usize::MAX));
        body.reserve_exact(target.max(len) - body.len());
    }
    body.extend_from_slice(payload);
}

/// Returns `payload` as a shared slice of `source`, or `None` if `payload` does not point into `source`.
fn slice_of(source: &Bytes, payload: &[u8]) -> Option<Bytes> {
    let (whole, part) = (source.as_ptr_range(), payload.as_ptr_range());
    (whole.start <= part.start && part.end <= whole.end).then(|| source.slice_ref(payload))
}

/// A complete content: the method, its strings, the properties and the body. Owns its bytes.
#[derive(Clone)]
pub struct Content<M> {
    /// The data that the caller keeps about the method, as passed to [`Assembler::start`].
    pub method: M,
    bytes: Bytes,
    layout: Layout,
    /// The body, if it is not stored in `bytes`. The field is usually `None`, and the box keeps `Content` small.
    large_body: Option<Box<Bytes>>,
}

impl<M> Content<M> {
    /// Builds a content in one step from `rest`, which holds a header and a body that arrived together. An
    /// [`Assembler`] would produce the same content. The caller must check that no other content is in progress.
    #[inline]
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "lengths of values in memory"
    )]
    pub fn from_small<const N: usize>(
        method: M,
        strings: &[&[u8]; N],
        rest: &SmallContent<'_>,
    ) -> Self {
        let lens = strings.iter().map(|string| string.len());
        let len = lens.sum::<usize>() + rest.properties().len() + rest.body().len();
        let mut bytes = Vec::with_capacity(len);
        let strings = append_strings(strings, &mut bytes);
        bytes.extend_from_slice(rest.properties());
        let body = position(&bytes);
        bytes.extend_from_slice(rest.body());
        Content {
            method,
            bytes: bytes.into(),
            layout: Layout { strings, body },
            large_body: None,
        }
    }

    /// Creates a content as if it had been received with these strings, properties and body.
    ///
    /// # Errors
    /// The headers have more than `u32::MAX` bytes.
    pub fn new<const N: usize>(
        method: M,
        strings: &[&[u8]; N],
        properties: &Properties<'_>,
        body: Bytes,
    ) -> Result<Self, EncodeError> {
        let mut bytes = Vec::new();
        let strings = append_strings(strings, &mut bytes);
        properties.encode(&mut bytes)?;
        if u32::try_from(bytes.len()).is_err() {
            let len = bytes.len() as u64;
            return Err(EncodeError::TooLong { len });
        }
        let layout = Layout {
            strings,
            body: position(&bytes),
        };
        Ok(Content {
            method,
            bytes: bytes.into(),
            layout,
            large_body: Some(Box::new(body)),
        })
    }

    /// Returns one of the strings passed to [`Assembler::start`], or an empty slice if `index` is out of range.
    pub fn string(&self, index: usize) -> &[u8] {
        let strings = &self.layout.strings;
        let start = match index.checked_sub(1) {
            Some(previous) => strings.get(previous).copied(),
            None => Some(0),
        };
        start
            .zip(strings.get(index).copied())
            .and_then(|(start, end)| self.bytes.get(start as usize..end as usize))
            .unwrap_or_default()
    }

    /// Decodes and returns the properties. The result is not cached.
    pub fn properties(&self) -> Properties<'_> {
        // The properties were validated when the content header was decoded.
        Properties::decode(self.encoded_properties()).unwrap_or_default()
    }

    /// Validates and returns the `headers` table, or returns `None` if the property is not set. The [`Assembler`] does
    /// not validate this table.
    ///
    /// # Errors
    /// The headers are malformed or exceed a limit. The offset counts from the start of the table.
    pub fn headers(&self, limits: &Limits) -> Result<Option<Table<'_>>, DecodeError> {
        let headers = self.raw_properties().headers();
        headers.map(|raw| raw.check(limits)).transpose()
    }

    /// Returns the properties without decoding them. Use the result to read a single property, or to relay the
    /// properties with [`relay_head`](super::relay_head).
    pub fn raw_properties(&self) -> RawProperties<'_> {
        RawProperties::from_bytes(self.encoded_properties())
    }

    /// The encoded properties, which start with the flags.
    pub fn encoded_properties(&self) -> &[u8] {
        let (start, end) = (self.layout.properties_start(), self.layout.body as usize);
        self.bytes.get(start..end).unwrap_or_default()
    }

    /// The total length of the strings, the properties and the body, in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "lengths of values in memory"
    )]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.large_body.as_ref().map_or(0, |body| body.len())
    }

    /// The body.
    pub fn body(&self) -> &[u8] {
        match &self.large_body {
            Some(body) => body,
            None => self
                .bytes
                .get(self.layout.body as usize..)
                .unwrap_or_default(),
        }
    }

    /// Returns the body as [`Bytes`] that share the memory of the content.
    pub fn to_body(&self) -> Bytes {
        match &self.large_body {
            Some(body) => Bytes::clone(body),
            None => self
                .bytes
                .slice((self.layout.body as usize).min(self.bytes.len())..),
        }
    }

    /// Returns the body without copying it. A small body shares its allocation with the strings and properties, so
    /// their memory is freed only when the body is dropped.
    pub fn into_body(mut self) -> Bytes {
        self.take_body()
    }

    /// Takes the body out of the content without copying it. The content also loses its strings and properties.
    pub fn take_body(&mut self) -> Bytes {
        let mut bytes = core::mem::take(&mut self.bytes);
        match self.large_body.take() {
            Some(body) => *body,
            None => {
                bytes.advance((self.layout.body as usize).min(bytes.len()));
                bytes
            }
        }
    }

    /// Splits the content into the method, the properties and the body.
    pub fn into_parts(self) -> (M, Properties<'static>, Bytes) {
        let properties = self.properties().into_owned();
        let (method, rest) = self.split();
        (method, properties, rest.into_body())
    }

    /// Converts the field `method` with the given function, and keeps the rest of the content.
    pub fn map<N>(self, method: impl FnOnce(M) -> N) -> Content<N> {
        let (old, rest) = self.split();
        Content {
            method: method(old),
            bytes: rest.bytes,
            layout: rest.layout,
            large_body: rest.large_body,
        }
    }

    fn split(self) -> (M, Content<()>) {
        let Self {
            method,
            bytes,
            layout,
            large_body,
        } = self;
        (
            method,
            Content {
                method: (),
                bytes,
                layout,
                large_body,
            },
        )
    }
}

/// Shows the length of the body and the names of the headers, but not their values.
impl<M: fmt::Debug> fmt::Debug for Content<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content")
            .field("method", &self.method)
            .field("properties", &WithoutHeaderValues(&self.properties()))
            .field("body_len", &self.body().len())
            .finish()
    }
}
