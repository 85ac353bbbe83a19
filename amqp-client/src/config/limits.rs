use amqp_codec::frame::{FRAME_MIN_SIZE, FRAME_OVERHEAD};

use super::ConfigError;

/// Declares the `Limits` struct, with a field, a default and a setter for each limit.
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
    /// Limits on how much data a connection accepts from the server and keeps in memory. Each limit is checked before
    /// more memory is allocated. The documentation of each setter says what happens when its limit is exceeded.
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
    /// in flight. `Consume::budget` limits the buffered deliveries of one consumer.
    pub struct Limits {
        /// How many bytes the server may send before the connection is open. At least 4,096. Default: 64 KiB; RabbitMQ
        /// sends about 600 bytes. Beyond the limit the handshake fails with
        /// [`Violation::HandshakeTooLong`](crate::error::Violation::HandshakeTooLong). A single frame above the limit
        /// fails at once, with [`FrameTooLarge`](amqp_codec::DecodeErrorKind::FrameTooLarge) (501).
        handshake_bytes: u32 = 64 << 10,
        /// The largest body frame in bytes, in both directions, including the 8 bytes around its payload. The client
        /// asks for this size in tune-ok, or for the server's limit if that is smaller. The value must be at least
        /// 4,096, or 0 to accept the server's limit up to 1 MiB. Default: 0. Before connection.tune
        /// the limit is 4,096.
        ///
        /// An incoming frame that exceeds the current limit closes the connection as soon as its header has arrived,
        /// with [`FrameTooLarge`](amqp_codec::DecodeErrorKind::FrameTooLarge) (501).
        frame_bytes: u32 = 0,
        /// The largest method frame or content header frame in bytes. If the negotiated frame size is larger, that size
        /// applies instead. This limit is separate because brokers may send content headers that exceed the negotiated
        /// frame size. At least 4,096. Default: 1 MiB. A larger frame closes the connection, as for `frame_bytes`.
        method_frame_bytes: u32 = amqp_codec::Limits::default().method_frame_max,
        /// How deeply tables and arrays may be nested, counting the outermost table. At least 2, because the server's
        /// properties have two levels. Default: 64. A method that exceeds the limit closes the connection, with
        /// [`TableTooDeep`](amqp_codec::DecodeErrorKind::TableTooDeep) (506). Message headers are decoded only when the
        /// program reads them. If they are nested too deeply, the program gets the error and the connection stays open.
        /// `Delivery::headers` always uses the default limit.
        table_depth: u16 = amqp_codec::Limits::default().table_depth,
        /// How many entries and array elements a table may contain, counting all nesting levels. Default: 65,536.
        /// Exceeding the limit causes [`TableTooLong`](amqp_codec::DecodeErrorKind::TableTooLong) (506), with the same
        /// effects as for `table_depth`.
        table_entries: u32 = amqp_codec::Limits::default().table_entries,
        /// The largest body of a message in bytes. Default: 128 MiB. A larger delivery is skipped and reported as
        /// [`MessageTooLarge`](crate::error::MessageTooLarge), and its channel goes on. A larger returned message
        /// closes the channel, with [`TooLarge`](amqp_codec::ContentError::TooLarge) (311).
        message_bytes: u64 = amqp_codec::Limits::default().body_max,
        /// The total size in bytes of the partly received messages on all channels, including content headers of more
        /// than 1 KiB. These messages may occupy up to twice their size in memory. Default: 256 MiB. A frame that
        /// exceeds the limit closes its channel, with
        /// [`Violation::TooMuchInAssembly`](crate::error::Violation::TooMuchInAssembly) (311). A delivery that could
        /// never fit is skipped, as for `message_bytes`.
        assembly_bytes: usize = 256 << 20,
        /// How many channels may be open. The client asks for this number in tune-ok, or for the server's limit if that
        /// is smaller. 0 asks for the server's limit. Default: 0. If neither side sets a limit, the client uses 65,535.
        /// Opening a channel beyond the limit fails with
        /// [`UsageError::TooManyChannels`](crate::error::UsageError::TooManyChannels).
        channels: u16 = 0,
        /// How many bytes of unread deliveries the client buffers for each consumer. `Consume::budget` overrides this
        /// limit for a single consumer. Deliveries within the prefetch limit are always buffered, whatever their size.
        /// Large bodies may occupy twice their size in memory. Default: 64 MiB. Beyond the limit the client reads from
        /// the socket only as fast as the program takes deliveries, unless `Consume::budget` names another `Overflow`.
        undelivered_bytes: usize = 64 << 20,
        /// How many returned messages may wait for `Channel::returns`, on all channels together.
        /// Default: 1,024. Beyond the limit, the client drops the oldest message of the channel with the fullest
        /// buffer. That channel's `returns` reports the number of dropped messages as `Missed`.
        returned_messages: usize = 1024,
        /// The total size in bytes of the buffered returned messages, counting bodies, properties, exchange names,
        /// routing keys and reply texts. Large bodies may occupy twice their size in memory. Default: 16 MiB. Beyond
        /// the limit, messages are dropped as described for `returned_messages`. A single message may exceed the limit.
        returned_bytes: usize = 16 << 20,
        /// How many events may wait for a subscriber, from 1 to 65,536. Default: 256.
        /// Beyond the limit the oldest event is dropped, and counted in `Event::Lagged`.
        events: usize = 256,
        /// How many bytes the outgoing buffer may hold before publishes have to wait. A message that is larger than
        /// this limit is sent when the buffer is empty. Default: 512 KiB. A publish waits as long as the options of its
        /// channel allow, and then fails with [`NotSent::Full`](crate::error::NotSent::Full). The messages that wait
        /// behind a queued call of their channel may take as many bytes again.
        outgoing_bytes: usize = 512 << 10,
        /// How many bytes of control frames may wait to be sent. Control frames are all frames except publishes:
        /// replies to the server, acks and calls. Default: 2 MiB. Beyond the limit the client stops reading until it
        /// has written enough of these frames. Calls and heartbeats can still time out meanwhile.
        control_frame_bytes: usize = 2 << 20,
        /// How many bytes a channel may buffer for its replies to the server, such as flow-ok and cancel-ok, during a
        /// commit or rollback. The same limit applies while the replies wait behind a queued call and a publish.
        /// Default: 4 MiB. Beyond the limit the connection is closed, with
        /// [`Violation::TooManyHeldReplies`](crate::error::Violation::TooManyHeldReplies) (506).
        held_reply_bytes: usize = 4 << 20,
    }
}

impl Limits {
    /// Returns the decoding limits that apply before connection.tune.
    pub(crate) fn before_tune(&self) -> amqp_codec::Limits {
        self.after_tune(FRAME_MIN_SIZE)
            .method_frame_max(self.method_frame_bytes.min(self.handshake_bytes))
    }

    /// Returns the decoding limits that apply after connection.tune.
    pub(crate) fn after_tune(&self, frame_max: u32) -> amqp_codec::Limits {
        amqp_codec::Limits::default()
            .frame_max(frame_max)
            .method_frame_max(self.method_frame_bytes)
            .table_depth(self.table_depth)
            .table_entries(self.table_entries)
            .body_max(self.message_bytes)
    }

    /// The size of a frame with the largest body that these limits allow.
    pub(crate) fn whole_body_frame(&self) -> u32 {
        let body: u64 = self.message_bytes.min(self.assembly_bytes as u64);
        u32::try_from(body.saturating_add(FRAME_OVERHEAD as u64)).unwrap_or(u32::MAX)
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
