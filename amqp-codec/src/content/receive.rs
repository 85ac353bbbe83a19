use bytes::BufMut;
use thiserror::Error;

use super::header::Announced;
use super::{Assembler, Content, ContentError, body_chunks};
use crate::{ContentHeader, DecodeError, EncodeError, Limits, Method, RawFrame, ReplyCode, frame};

/// A method or a complete message that was received on a channel.
#[derive(Debug, Clone)]
pub enum Received<'a> {
    /// A method without content.
    Method(Method<'a>),
    /// A method with its complete content.
    Content(Content<Method<'static>>),
}

impl Received<'_> {
    /// Writes the method or the message again, to relay it. Splits the body into frames of up to `frame_max` bytes.
    /// Method and header frames cannot be split, and their size is not checked.
    ///
    /// # Errors
    /// Fails in the same cases as [`Frame::encode`](crate::Frame::encode). Earlier frames of the message have been
    /// written.
    pub fn encode(
        &self,
        channel: u16,
        frame_max: u32,
        buf: &mut impl BufMut,
    ) -> Result<(), EncodeError> {
        let content = match self {
            Self::Method(method) => return method.encode_frame(channel, buf),
            Self::Content(content) => content,
        };
        let header = ContentHeader {
            body_size: content.body().len() as u64,
            properties: content.properties(),
            ..ContentHeader::default()
        };
        content.method.encode_frame(channel, buf)?;
        frame::encode_header(channel, &header, buf)?;
        body_chunks(content.body(), frame_max)
            .try_for_each(|chunk| frame::encode_body(channel, chunk, buf))
    }
}

/// The reason why [`Assembler::receive`] refused a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReceiveError {
    /// The frame is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The frame is valid, but arrived in the wrong order, or its message is too large.
    #[error(transparent)]
    Content(#[from] ContentError),
}

impl ReceiveError {
    /// The code to close the connection with. After [`ContentError::TooLarge`], it is enough to close the channel.
    pub fn reply_code(&self) -> ReplyCode {
        match self {
            Self::Decode(error) => error.reply_code(),
            Self::Content(error) => error.reply_code(),
        }
    }
}

impl Assembler<Method<'static>> {
    /// Handles the channel's next frame, which may be of any type. Returns a method or a complete content. Returns
    /// `None` while a content is incomplete.
    ///
    /// Validates the properties, except for the entries of the `headers` table. A broker must call [`Content::headers`]
    /// before it relays a message. Otherwise malformed headers can reach consumers.
    ///
    /// # Errors
    /// The frame is malformed, or arrived in the wrong order. [`RawFrame::method_id`] returns the method to name in
    /// `connection.close`.
    ///
    /// ```
    /// use amqp_codec::content::{self, Assembler, Received};
    /// use amqp_codec::{Limits, Method, RawFrame, basic};
    ///
    /// let mut wire = Vec::new();
    /// let none = basic::Properties::EMPTY;
    /// content::encode(1, &basic::Publish::default(), &none, b"hello", 4096, &mut wire).unwrap();
    ///
    /// let (mut channel, limits) = (Assembler::new(), Limits::default());
    /// let mut rest = &wire[..];
    /// while let Some((frame, len)) = RawFrame::parse(rest, &limits).unwrap() {
    ///     if let Some(Received::Content(content)) = channel.receive(&frame, &limits).unwrap() {
    ///         assert!(matches!(content.method, Method::BasicPublish(_)));
    ///         assert_eq!(content.body(), b"hello");
    ///     }
    ///     rest = &rest[len..];
    /// }
    /// assert!(rest.is_empty() && channel.is_idle());
    /// ```
    pub fn receive<'a>(
        &mut self,
        frame: &RawFrame<'a>,
        limits: &Limits,
    ) -> Result<Option<Received<'a>>, ReceiveError> {
        let content = match frame.kind {
            frame::METHOD => {
                let method = Method::decode(frame.payload, limits)?;
                self.expect_method()?;
                if !method.id().carries_content() {
                    return Ok(Some(Received::Method(method)));
                }
                self.start(method.into_owned(), &[])?;
                None
            }
            frame::HEADER => {
                self.header(Announced::decode(frame.payload)?, frame.payload, limits)?
            }
            frame::BODY => self.body(frame.payload, None)?,
            _ => {
                frame.decode(limits)?;
                None
            }
        };
        Ok(content.map(Received::Content))
    }
}
