use amqp_codec::frame::FRAME_MIN_SIZE;

use super::ConfigError;

/// Declares the limits. Each has a field, a default and a setter.
macro_rules! limits {
    (
        $(#[$docs:meta])*
        pub struct $limits:ident {
            $($(#[$doc:meta])* $name:ident: $type:ty = $default:expr,)*
        }
    ) => {
        $(#[$docs])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub struct $limits {
            $(pub(crate) $name: $type,)*
        }

        impl Default for $limits {
            fn default() -> Self {
                $limits { $($name: $default,)* }
            }
        }

        impl $limits {
            $(
                $(#[$doc])*
                #[must_use]
                pub fn $name(mut self, $name: $type) -> Self {
                    self.$name = $name;
                    self
                }
            )*
        }
    };
}

limits! {
    /// Limits on what the server can make a connection accept and keep in memory. Each limit is checked before more
    /// memory is allocated. The documentation of each setter says what happens when its limit is exceeded.
    ///
    /// The defaults protect a program from a faulty broker. Each limit has a setter:
    ///
    /// ```
    /// use amqp_client::{ConnectOptions, Limits};
    ///
    /// let limits = Limits::default().message_bytes(1 << 20);
    /// let options = ConnectOptions::new().limits(limits);
    /// # options.validate().unwrap();
    /// ```
    ///
    /// Publishers and consumers have their own limits. [`ConfirmOptions`](crate::ConfirmOptions) limits the publishes
    /// in flight. `Consume::budget` limits the deliveries of one consumer.
    pub struct Limits {
        /// The bytes that the server may send before the connection is open. At least 4,096. Default: 64 KiB; RabbitMQ
        /// sends about 600 bytes. Beyond the limit the handshake fails with
        /// [`Violation::HandshakeTooLong`](crate::error::Violation::HandshakeTooLong). A single frame above the limit
        /// fails at once, with [`FrameTooLarge`](amqp_codec::DecodeErrorKind::FrameTooLarge) (501).
        handshake_bytes: u32 = 64 << 10,
        /// The largest body frame in bytes, in both directions, including the 8 bytes around its payload. The client
        /// asks for this size in tune-ok, or for the server's limit if that is smaller. At least 4,096, or 0 for the
        /// server's limit. Default: 0. If neither side sets a limit, the client uses 1 MiB. Before tune the limit is
        /// 4,096. A larger frame closes the connection as soon as its header has arrived, with
        /// [`FrameTooLarge`](amqp_codec::DecodeErrorKind::FrameTooLarge) (501).
        frame_bytes: u32 = 0,
        /// The largest frame of a method or content header in bytes. If the negotiated frame size is larger, that size
        /// applies instead. This limit is separate because brokers may send content headers that exceed the negotiated
        /// frame size. At least 4,096. Default: 1 MiB. A larger frame closes the connection, as for `frame_bytes`.
        method_frame_bytes: u32 = amqp_codec::Limits::default().method_frame_max,
        /// How deep tables and arrays may be nested, counting the outermost. At least 2, because the server's
        /// properties have two levels. Default: 64. A method beyond the limit closes the connection, with
        /// [`TableTooDeep`](amqp_codec::DecodeErrorKind::TableTooDeep) (506). The headers of a message are decoded only
        /// when the program reads them; the program then gets the error, and the connection stays open.
        /// `Delivery::headers` always uses the default limit.
        table_depth: u16 = amqp_codec::Limits::default().table_depth,
        /// How many entries and elements a table may have, including those of nested tables. Default: 65,536. The error
        /// is [`TableTooLong`](amqp_codec::DecodeErrorKind::TableTooLong) (506), with the same effects as for
        /// `table_depth`.
        table_entries: u32 = amqp_codec::Limits::default().table_entries,
        /// The largest body of a message in bytes. Default: 128 MiB. A content header that announces a larger body
        /// closes the channel, with [`TooLarge`](amqp_codec::ContentError::TooLarge) (311).
        message_bytes: u64 = amqp_codec::Limits::default().body_max,
        /// The bytes of incomplete messages on all channels together, including content headers of more than 1 KiB. Up
        /// to twice as much memory may be allocated for them. Default: 256 MiB. A frame beyond the limit closes its
        /// channel, with [`Violation::TooMuchInAssembly`](crate::error::Violation::TooMuchInAssembly) (311).
        assembly_bytes: usize = 256 << 20,
        /// How many channels may be open. The client asks for this number in tune-ok, or for the server's limit if that
        /// is smaller. 0 asks for the server's limit. Default: 0. If neither side sets a limit, the client uses 65,535.
        /// Opening another channel fails with
        /// [`UsageError::TooManyChannels`](crate::error::UsageError::TooManyChannels).
        channels: u16 = 0,
        /// The bytes of memory for the deliveries that wait for one consumer. `Consume::budget` sets another limit for
        /// one consumer. The client always buffers the deliveries within the prefetch limit, whatever their size. Large
        /// bodies may occupy twice their size. Default: 64 MiB. Beyond the limit the channel is closed with
        /// [`CloseCause::ConsumerOverflow`](crate::error::CloseCause::ConsumerOverflow) (506). With
        /// `Overflow::StallConnection`, the client instead stops reading from the socket until the program takes
        /// deliveries from the consumer.
        undelivered_bytes: usize = 64 << 20,
        /// How many returned messages may wait for `Channel::returns`, on all channels together.
        /// Default: 1,024. Beyond the limit, the channel that buffers most drops its oldest message. `Missed` counts
        /// the dropped messages.
        returned_messages: usize = 1024,
        /// The bytes of the messages that `returned_messages` counts: bodies, properties, exchange names and routing
        /// keys. Large bodies may occupy twice their size. Default: 16 MiB. Beyond the limit messages are dropped in
        /// the same way.
        returned_bytes: usize = 16 << 20,
        /// How many events may wait for a subscriber, from 1 to 65,536. Default: 256.
        /// Beyond the limit the oldest event is dropped, and counted in `Event::Lagged`.
        events: usize = 256,
        /// The bytes that may wait in the outgoing buffer before publishing has to wait. A larger message is sent when
        /// the buffer is empty. Default: 512 KiB. A publish waits as long as the options of its channel allow, and then
        /// fails with [`NotSent::Full`](crate::error::NotSent::Full).
        outgoing_bytes: usize = 512 << 10,
        /// The bytes of control frames that may wait to be sent. Control frames are all frames except publishes:
        /// replies to the server, acks and calls. Default: 2 MiB. Beyond the limit the client stops reading until it
        /// has written enough of these frames. Calls and heartbeats can still time out meanwhile.
        control_frame_bytes: usize = 2 << 20,
        /// The bytes of replies to the server that one channel may buffer during a commit or rollback. The channel
        /// cannot send them until the commit or rollback is complete. Default: 4 MiB. Beyond the limit the connection
        /// is closed, with [`Violation::TooManyHeldReplies`](crate::error::Violation::TooManyHeldReplies) (506).
        held_reply_bytes: usize = 4 << 20,
    }
}

impl Limits {
    /// The limits for decoding before tune.
    pub(crate) fn before_tune(&self) -> amqp_codec::Limits {
        self.after_tune(FRAME_MIN_SIZE)
            .method_frame_max(self.method_frame_bytes.min(self.handshake_bytes))
    }

    /// The limits for decoding after tune.
    pub(crate) fn after_tune(&self, frame_max: u32) -> amqp_codec::Limits {
        amqp_codec::Limits::default()
            .frame_max(frame_max)
            .method_frame_max(self.method_frame_bytes)
            .table_depth(self.table_depth)
            .table_entries(self.table_entries)
            .body_max(self.message_bytes)
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        let at_least = |limit, value: u32, minimum| match value < minimum {
            true => Err(ConfigError::LimitTooSmall { limit, minimum }),
            false => Ok(()),
        };
        at_least("handshake_bytes", self.handshake_bytes, FRAME_MIN_SIZE)?;
        at_least(
            "method_frame_bytes",
            self.method_frame_bytes,
            FRAME_MIN_SIZE,
        )?;
        at_least("table_depth", self.table_depth.into(), 2)?;
        if (1..FRAME_MIN_SIZE).contains(&self.frame_bytes) {
            let frame_max = self.frame_bytes;
            return Err(ConfigError::FrameMaxTooSmall { frame_max });
        }
        if !(1..=65_536).contains(&self.events) {
            return Err(ConfigError::EventsOutOfRange(self.events));
        }
        Ok(())
    }
}
