//! Methods and frames as log lines.

use core::fmt;

use crate::generated::display::{method_fields, properties};
use crate::{DecodedFrame, Frame, Method};

/// Shows the name and the fields on one line. Flags and reserved fields appear only if they are set.
///
/// Strings are quoted, and their control characters are escaped. The challenges and responses of a login, and the
/// secret in connection.update-secret, appear as `"..."`. To show only the name, use [`Method::id`].
///
/// ```
/// use amqp_codec::{Method, basic, short};
///
/// let get = basic::Get { queue: short!("orders"), no_ack: true, ..Default::default() };
/// assert_eq!(Method::from(get).to_string(), r#"basic.get queue="orders" no_ack=true"#);
/// ```
impl fmt::Display for Method<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id())?;
        method_fields(f, self)
    }
}

/// Shows the frame on one line. `{}` shows the channel, and the name of the method or the size of the body.
///
/// `{:#}` also shows the fields of a [`Method`] and the properties of a message. Neither form shows login secrets,
/// bodies or the values in `headers`.
///
/// ```
/// use amqp_codec::{Frame, basic};
///
/// let ack = basic::Ack { delivery_tag: 7, ..Default::default() };
/// let frame = Frame::Method { channel: 1, method: ack.into() };
/// assert_eq!(format!("{frame}"), "channel 1: basic.ack");
/// assert_eq!(format!("{frame:#}"), "channel 1: basic.ack delivery_tag=7");
/// ```
impl fmt::Display for Frame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !matches!(self, Self::Heartbeat) {
            write!(f, "channel {}: ", self.channel())?;
        }
        match (self, f.alternate()) {
            (Self::Method { method, .. }, false) => write!(f, "{}", method.id()),
            (Self::Method { method, .. }, true) => write!(f, "{method}"),
            (Self::Header { header, .. }, false) => {
                write!(f, "header for a body of {} bytes", header.body_size)
            }
            (Self::Header { header, .. }, true) => {
                let (class_id, body_size) = (header.class_id, header.body_size);
                write!(f, "header class_id={class_id} body_size={body_size}")?;
                properties(f, &header.properties)
            }
            (Self::Body { payload, .. }, false) => write!(f, "body, {} bytes", payload.len()),
            (Self::Body { payload, .. }, true) => write!(f, "body bytes={}", payload.len()),
            (Self::Heartbeat, _) => f.write_str("heartbeat"),
        }
    }
}

/// Shows the same line as a [`Frame`].
impl fmt::Display for DecodedFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_frame(), f)
    }
}
