/// Declares the struct `Limits`, with a field, a default and a setter for each limit.
macro_rules! limits {
    ($(#[$docs:meta])* pub struct Limits { $($(#[$doc:meta])* $name:ident: $type:ident = $default:expr,)* }) => {
        $(#[$docs])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
        #[non_exhaustive]
        pub struct Limits {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Limits {
            /// Disables all limits, for tools that must read any input. Without limits, a peer can exhaust the memory.
            // `body_frame_max` is an exception from `frame_max`, which must apply if the user lowers it.
            pub const UNLIMITED: Self = Self { $($name: $type::MAX,)* }.body_frame_max(0);

            $(
                #[doc = concat!("Sets the field `", stringify!($name), "`.")]
                #[must_use]
                pub const fn $name(mut self, $name: $type) -> Self {
                    self.$name = $name;
                    self
                }
            )*
        }
    };
}

limits! {
    /// Limits on the data that is accepted from a peer. They are checked before memory is allocated.
    ///
    /// ```
    /// let limits = amqp_codec::Limits::default().frame_max(4096);
    /// assert_eq!(limits.frame_max, 4096);
    /// ```
    pub struct Limits {
        /// The largest body frame in bytes, including the eight bytes around the payload. Set this field to the
        /// negotiated `frame_max`. Zero does not mean "unlimited", but refuses all body frames. Default: 131,072.
        frame_max: u32 = 131_072,
        /// The largest method or header frame in bytes. The effective limit is the larger of this field and
        /// `frame_max`. This separate limit exists because brokers send content headers that are larger than the
        /// negotiated `frame_max`. Default: 1 MiB.
        method_frame_max: u32 = 1 << 20,
        /// The maximum nesting depth of tables and arrays. A flat table has depth 1. Empty tables and arrays add no
        /// depth. Default: 64.
        table_depth: u16 = 64,
        /// The number of entries and array elements that one table may have, including nested ones. Default: 65,536.
        table_entries: u32 = 65_536,
        /// The largest content body in bytes that an [`Assembler`](crate::Assembler) accepts. Default: 128 MiB.
        body_max: u64 = 128 << 20,
        /// Accepts body frames up to this size in bytes even if they exceed `frame_max`, for peers that do not split
        /// large bodies. Default: 0.
        body_frame_max: u32 = 0,
    }
}

impl Limits {
    /// Returns limits for a client: the defaults with the given `frame_max`. These limits allow the large messages and
    /// headers that brokers send.
    #[must_use]
    pub fn client(frame_max: u32) -> Self {
        Self {
            frame_max,
            ..Self::default()
        }
    }

    /// Returns limits for a server. No frame may exceed `frame_max`, and a body may have at most 16 MiB, as on RabbitMQ
    /// 4. The nesting limit for tables is higher than the default, because RabbitMQ accepts any depth.
    #[must_use]
    pub fn server(frame_max: u32) -> Self {
        Self {
            frame_max,
            method_frame_max: 0,
            table_depth: 128,
            body_max: 16 << 20,
            ..Self::default()
        }
    }
}
