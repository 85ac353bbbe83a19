//! The words of which the name of a world consists, in the order of that name.

/// Defines an enum whose variants each have a word.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            #[allow(dead_code, reason = "not all words are combined freely")]
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];

            pub(crate) fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }
    };
}
pub(crate) use words;

words! {
    /// The series of RabbitMQ.
    Version {
        V4_3 = "4.3",
        V4_0 = "4.0",
    }
}

words! {
    /// The type of the queue.
    Kind {
        Quorum = "quorum",
        Classic = "classic",
    }
}

words! {
    /// What is special about the queue.
    Property {
        Ordinary = "ordinary",
        AutoDelete = "auto-delete",
        SingleActive = "single-active",
        /// The queue is deleted when it has not been used for 5 seconds.
        Expires = "expires",
        /// Messages expire after 40 seconds.
        Ttl = "ttl",
        /// The queue drops its head above a number of bytes. Its delivery limit is a million.
        Bytes = "bytes",
        Limit0 = "limit-0",
        Limit1 = "limit-1",
        Limit2 = "limit-2",
        Limit5 = "limit-5",
        /// The queue has no delivery limit.
        Unlimited = "unlimited",
        /// A message that has failed comes back after 2 to 6 seconds.
        Delayed = "delayed",
    }
}

words! {
    /// Where rejected messages go.
    DeadLetters {
        Dropped = "no-dlx",
        /// To an exchange that routes by the message's key. The handler rejects every tenth message.
        ByKey = "dlx-by-key",
    }
}

words! {
    /// How much the program's topology says about the queue.
    Stated {
        All = "all",
        /// The topology is passive, and has the type and the consumer timeout.
        Partly = "some",
        Nothing = "nothing",
        /// The topology declares the queue, but the property comes from a policy.
        AllButPolicy = "policy",
    }
}

words! {
    /// What has happened to the first 20 messages before the program starts.
    History {
        Fresh = "fresh",
        /// They were prefetched by a consumer whose channel has closed.
        Lost1 = "lost-1",
        Lost3 = "lost-3",
        Lost5 = "lost-5",
        Lost12 = "lost-12",
        Lost20 = "lost-20",
        /// They were requeued as failed three times.
        Rejected3 = "rejected-3",
        /// They have exceeded the delivery limit of another queue, and are its dead letters.
        DeadLettered = "dead-lettered",
        /// They were rejected once in another queue, and are its dead letters.
        RejectedUpstream = "rejected-upstream",
        /// Like `rejected-3`, and they come back one by one while the program is at a backlog.
        Trickling = "trickling",
    }
}

words! {
    /// How the program reads the queue.
    Interface {
        Subscription = "subscription",
        Worker = "worker",
        /// A worker with `ordered_by`, whose messages all have one key.
        Ordered = "ordered",
        /// A worker without a prefetch of its own, whose event comes when its reserve is full.
        Reserve = "reserve",
        Batches = "batches",
        /// A subscription that ends when no message has come for 150 ms.
        DrainJob = "drain-job",
        /// The program looks at all messages, and leaves them in the queue.
        Listing = "listing",
        /// A listing, and then a subscription.
        ListAndRead = "list-and-read",
        /// A subscription that commits each settlement.
        Tx = "tx",
        /// A loop of basic.get.
        Get = "get",
    }
}

words! {
    /// What happens while the program runs.
    Event {
        Calm = "calm",
        /// The program is asked to stop, once.
        Stop = "stop",
        /// The program loses its connections, once.
        Cut = "cut",
        /// One message ends the process, each time.
        Crash = "crash",
        /// The first call takes 3 of the 8 seconds of the consumer timeout.
        SlowCall = "slow-call",
        /// The first call takes 20 seconds.
        LongJob = "long-job",
        /// Each call takes 5 of the 8 seconds of the consumer timeout.
        AllSlow = "all-slow",
        /// Somebody deletes the queue, declares it again, and fills it.
        Replaced = "replaced",
        /// The program reads nothing for 20 seconds after its first message.
        Pause = "pause",
        /// The program lists the queue 22 times.
        Often = "often",
        /// During the listing, another program gets three messages, and handles them.
        SecondReader = "second-reader",
        /// Another program lists the queue at the same time.
        SecondListing = "second-listing",
        /// The handler's database is down for the first 30 seconds.
        Outage = "outage",
        /// An outage in which the program loses its connections.
        Outage1Cut = "outage-1-cut",
        Outage2Cuts = "outage-2-cuts",
        Outage4Cuts = "outage-4-cuts",
        /// An outage of two minutes, with a consumer timeout of 8 seconds.
        OutageTimeouts = "outage-timeouts",
        /// The handler fails for one message, each time.
        BadMessage = "bad-message",
    }
}

words! {
    /// Whether a second instance of the program runs.
    Instances {
        Alone = "alone",
        Standby = "standby",
    }
}

words! {
    /// How long an ordinary call of the handler takes.
    Pace {
        Slow = "300ms",
        Quick = "20ms",
        /// Quick enough for a reserve of four times the concurrency.
        Brisk = "50ms",
    }
}

words! {
    /// What the program's user may do. A name leaves out `full-access`.
    Access {
        Full = "full-access",
        ReadOnly = "read-only",
    }
}

words! {
    /// What keeps a copy out of the queue for the first 30 seconds. A name leaves out `open`.
    Obstacle {
        Open = "open",
        /// The broker blocks each connection that publishes.
        Alarm = "alarm",
        /// The queue rejects messages above its length limit, and another service keeps it full.
        FullQueue = "full-queue",
    }
}
