use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::{Buf as _, Bytes};
use thiserror::Error;

use super::header::{Announced, FIXED};
use super::{RawProperties, SmallContent};
use crate::basic::Properties;
use crate::{DecodeError, EncodeError, Limits, MethodId, ReplyCode, Table};

/// Assembles the contents that one side sends on one channel.
///
/// `M` is the caller's data about the method, such as the method itself or its delivery tag. Frames in a wrong order
/// are refused. A content owns its bytes. It needs a single allocation if the body has up to
/// [`SMALL_BODY`](Self::SMALL_BODY) bytes. Memory grows with the bytes that have arrived, not with the announced size.
#[derive(Debug)]
pub struct Assembler<M> {
    state: State<M>,
    /// The strings and properties of the content in progress, and its body if that is small. Reused for the next
    /// content.
    scratch: Vec<u8>,
}

/// The frame that the assembler expects next: a method (`Idle`), a content header or a body frame. A header that
/// announces an empty body skips `Body`.
#[derive(Debug)]
enum State<M> {
    Idle,
    Header {
        method: M,
        strings: Strings,
    },
    Body {
        method: M,
        layout: Layout,
        size: u64,
        large: Vec<u8>,
    },
}

/// The offset at which each string ends in the bytes of a content.
type Strings = [u32; MAX_STRINGS];

const MAX_STRINGS: usize = 4;

/// The offsets of the parts: the strings, then the properties, then the body.
#[derive(Debug, Clone, Copy)]
struct Layout {
    strings: Strings,
    body: u32,
}

impl Layout {
    fn properties_start(&self) -> usize {
        self.strings[MAX_STRINGS - 1] as usize
    }
}

/// A frame in the wrong order, or a body that does not fit its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ContentError {
    /// A method arrived before the content was complete.
    #[error("method within a content")]
    UnexpectedMethod,
    /// A content header arrived without a method before it.
    #[error("content header without a method before it")]
    UnexpectedHeader,
    /// A body frame arrived without a header before it, or after a complete body.
    #[error("content body without a header before it")]
    UnexpectedBody,
    /// A content header of another class than `basic`.
    #[error("content header of class {0}")]
    WrongClass(u16),
    /// The body is longer than the header announced.
    #[error("content body of {size} bytes or more where {announced} were announced")]
    BodyTooLong {
        /// The length of the body with this frame, in bytes.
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
    /// The longest body in bytes that shares one allocation with the rest of its content.
    pub const SMALL_BODY: usize = super::SMALL_BODY;

    /// The scratch space that is kept from one content to the next, in bytes.
    const KEPT: usize = 2 * Self::SMALL_BODY;

    /// Returns an assembler without a content. Does not allocate.
    pub const fn new() -> Self {
        Self {
            state: State::Idle,
            scratch: Vec::new(),
        }
    }

    /// Whether no content is in progress, so that a method may come.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// The method of the content in progress, if there is one.
    pub fn method_mut(&mut self) -> Option<&mut M> {
        match &mut self.state {
            State::Idle => None,
            State::Header { method, .. } | State::Body { method, .. } => Some(method),
        }
    }

    /// Checks that a method may arrive now. Call it for each method of the channel.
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
        let strings = gather(strings, &mut self.scratch);
        self.state = State::Header { method, strings };
        Ok(())
    }

    /// Takes a content header and the `payload` that it was decoded from. Returns the content if the body is empty.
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
            .extend_from_slice(payload.get(FIXED..).unwrap_or_default());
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
            large: Vec::new(),
        };
        Ok(None)
    }

    /// Takes the payload of a body frame. Returns the content if it is complete.
    ///
    /// To save a copy, pass the buffer that contains `payload` as `source`. If the whole body is in one frame and has
    /// more than [`SMALL_BODY`](Self::SMALL_BODY) bytes, the content then refers to that buffer.
    ///
    /// # Errors
    /// No header arrived before the body, or the body is longer than announced.
    pub fn body(
        &mut self,
        payload: &[u8],
        source: Option<&Bytes>,
    ) -> Result<Option<Content<M>>, ContentError> {
        let State::Body {
            layout,
            size,
            large,
            ..
        } = &mut self.state
        else {
            return Err(ContentError::UnexpectedBody);
        };
        let announced = *size;
        let small = announced <= Self::SMALL_BODY as u64;
        #[expect(
            clippy::arithmetic_side_effects,
            reason = "the scratch space has only grown since the header"
        )]
        let before = match small {
            true => self.scratch.len() - layout.body as usize,
            false => large.len(),
        };
        #[expect(
            clippy::arithmetic_side_effects,
            reason = "lengths of values in memory"
        )]
        let received = before as u64 + payload.len() as u64;
        if received > announced {
            return Err(ContentError::BodyTooLong {
                size: received,
                announced,
            });
        }
        if received < announced {
            match small {
                true => self.scratch.extend_from_slice(payload),
                false => grow(large, payload, announced),
            }
            return Ok(None);
        }
        let State::Body {
            method,
            layout,
            mut large,
            ..
        } = core::mem::replace(&mut self.state, State::Idle)
        else {
            return Err(ContentError::UnexpectedBody);
        };
        if small {
            return Ok(Some(self.finish_small(method, layout, payload)));
        }
        let body = match source.and_then(|source| slice_of(source, payload)) {
            Some(body) if large.is_empty() => body,
            _ => {
                grow(&mut large, payload, announced);
                large.into()
            }
        };
        Ok(Some(Content {
            method,
            bytes: self.take_scratch(&[]),
            layout,
            large: Some(Box::new(body)),
        }))
    }

    /// Drops the content in progress and frees its memory. Call it when the channel closes.
    pub fn reset(&mut self) {
        self.state = State::Idle;
        self.scratch = Vec::new();
    }

    fn finish_small(&mut self, method: M, layout: Layout, last: &[u8]) -> Content<M> {
        Content {
            method,
            bytes: self.take_scratch(last),
            layout,
            large: None,
        }
    }

    /// Copies the scratch space and `last` into one allocation without spare capacity.
    fn take_scratch(&mut self, last: &[u8]) -> Bytes {
        let bytes = [self.scratch.as_slice(), last].concat();
        if self.scratch.capacity() > Self::KEPT {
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
fn gather<const N: usize>(strings: &[&[u8]; N], bytes: &mut Vec<u8>) -> Strings {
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

/// The offset of the next part.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the strings and the properties each come from one frame, whose size is a u32"
)]
fn position(bytes: &[u8]) -> u32 {
    bytes.len() as u32
}

/// Appends a part of the body. Doubles the capacity up to the announced length, so that a complete body has no spare
/// capacity.
#[expect(
    clippy::arithmetic_side_effects,
    reason = "lengths of values in memory; `target.max(len)` is at least `body.len()`"
)]
fn grow(body: &mut Vec<u8>, payload: &[u8], announced: u64) {
    let len = body.len() + payload.len();
    if len > body.capacity() {
        let target = len
            .saturating_mul(2)
            .min(usize::try_from(announced).unwrap_or(usize::MAX));
        body.reserve_exact(target.max(len) - body.len());
    }
    body.extend_from_slice(payload);
}

/// The part of `source` that `payload` refers to. `None` if `payload` lies elsewhere.
fn slice_of(source: &Bytes, payload: &[u8]) -> Option<Bytes> {
    let (whole, part) = (source.as_ptr_range(), payload.as_ptr_range());
    (whole.start <= part.start && part.end <= whole.end).then(|| source.slice_ref(payload))
}

/// A complete content: the method, its strings, the properties and the body. Owns its bytes.
#[derive(Clone)]
pub struct Content<M> {
    /// What the caller kept of the method.
    pub method: M,
    bytes: Bytes,
    layout: Layout,
    /// The body, if it is not in `bytes`. Usually `None`, so it is boxed to keep `Content` small.
    large: Option<Box<Bytes>>,
}

impl<M> Content<M> {
    /// Builds a content in one step from a header and body that arrived together (`rest`). The result is the same as
    /// from an [`Assembler`]. The caller must check that no other content is in progress.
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
        let strings = gather(strings, &mut bytes);
        bytes.extend_from_slice(rest.properties());
        let body = position(&bytes);
        bytes.extend_from_slice(rest.body());
        Content {
            method,
            bytes: bytes.into(),
            layout: Layout { strings, body },
            large: None,
        }
    }

    /// Makes a content as if it had been received with these strings, properties and body.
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
        let strings = gather(strings, &mut bytes);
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
            large: Some(Box::new(body)),
        })
    }

    /// The string at `index` of those given to [`Assembler::start`]. Empty if there is none.
    pub fn string(&self, index: usize) -> &[u8] {
        let strings = &self.layout.strings;
        let start = match index.checked_sub(1) {
            Some(before) => strings.get(before).copied(),
            None => Some(0),
        };
        start
            .zip(strings.get(index).copied())
            .and_then(|(start, end)| self.bytes.get(start as usize..end as usize))
            .unwrap_or_default()
    }

    /// The properties. Decodes them at each call.
    pub fn properties(&self) -> Properties<'_> {
        // The properties were validated when the content header was decoded.
        Properties::decode(self.encoded_properties()).unwrap_or_default()
    }

    /// Checks and returns the headers. `None` if there are none. The [`Assembler`] does not check them.
    ///
    /// # Errors
    /// The headers are malformed or exceed a limit. The offset counts from the start of the table.
    pub fn headers(&self, limits: &Limits) -> Result<Option<Table<'_>>, DecodeError> {
        let headers = self.raw_properties().headers();
        headers.map(|raw| raw.check(limits)).transpose()
    }

    /// The encoded properties, to read one of them or to relay them with [`relay_head`](super::relay_head).
    pub fn raw_properties(&self) -> RawProperties<'_> {
        RawProperties::from_bytes(self.encoded_properties())
    }

    /// The encoded properties, which start with the flags.
    pub fn encoded_properties(&self) -> &[u8] {
        let (start, end) = (self.layout.properties_start(), self.layout.body as usize);
        self.bytes.get(start..end).unwrap_or_default()
    }

    /// The length of strings, properties and body in bytes.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "lengths of values in memory"
    )]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.large.as_ref().map_or(0, |body| body.len())
    }

    /// The body.
    pub fn body(&self) -> &[u8] {
        match &self.large {
            Some(body) => body,
            None => self
                .bytes
                .get(self.layout.body as usize..)
                .unwrap_or_default(),
        }
    }

    /// The body. Shares the memory of the content.
    pub fn to_body(&self) -> Bytes {
        match &self.large {
            Some(body) => Bytes::clone(body),
            None => self
                .bytes
                .slice((self.layout.body as usize).min(self.bytes.len())..),
        }
    }

    /// The body, without a copy. A small body shares its memory with the strings and properties, so they are freed
    /// together.
    pub fn into_body(mut self) -> Bytes {
        self.take_body()
    }

    /// Takes the body out, without a copy. The strings and properties are dropped.
    pub fn take_body(&mut self) -> Bytes {
        let mut bytes = core::mem::take(&mut self.bytes);
        match self.large.take() {
            Some(body) => *body,
            None => {
                bytes.advance((self.layout.body as usize).min(bytes.len()));
                bytes
            }
        }
    }

    /// The method, the properties and the body.
    pub fn into_parts(self) -> (M, Properties<'static>, Bytes) {
        let properties = self.properties().into_owned();
        let (method, rest) = self.split();
        (method, properties, rest.into_body())
    }

    /// The same content with another method.
    pub fn map<N>(self, method: impl FnOnce(M) -> N) -> Content<N> {
        let (old, rest) = self.split();
        Content {
            method: method(old),
            bytes: rest.bytes,
            layout: rest.layout,
            large: rest.large,
        }
    }

    fn split(self) -> (M, Content<()>) {
        let Self {
            method,
            bytes,
            layout,
            large,
        } = self;
        (
            method,
            Content {
                method: (),
                bytes,
                layout,
                large,
            },
        )
    }
}

/// Shows the length of the body instead of the body.
impl<M: fmt::Debug> fmt::Debug for Content<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content")
            .field("method", &self.method)
            .field("properties", &self.properties())
            .field("body_len", &self.body().len())
            .finish()
    }
}
