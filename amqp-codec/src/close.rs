//! Constructors for the two close methods.

use crate::{ReplyCode, ShortStr, channel, connection};

macro_rules! constructor {
    ($($class:ident)*) => {$(
        impl $class::Close<'static> {
            /// Creates a close that names no method as its cause. The text is cut to 255 bytes.
            pub fn new(reply_code: ReplyCode, text: &str) -> Self {
                Self {
                    reply_code,
                    reply_text: ShortStr::cut(text).into_owned(),
                    class_id: 0,
                    method_id: 0,
                }
            }
        }
    )*};
}

constructor!(connection channel);
