//! The words of a name such as `commits,4.3,quorum,full,fanout,passive,consume-tx,several,calm`.

use crate::words::words;

words! {
    /// The type of the target.
    Kind {
        Quorum = "quorum",
        Classic = "classic",
        Stream = "stream",
    }
}

words! {
    /// The state of the target.
    Target {
        Healthy = "healthy",
        /// The queue rejects what exceeds 4 messages, and its consumer starts after 12 seconds.
        FullBriefly = "full-briefly",
        /// Its consumer starts after the RPC deadline has passed.
        FullLong = "full-long",
        /// It has no consumer.
        Full = "full",
        /// Somebody deletes the queue between two commits, and declares it again after a while.
        Replaced = "replaced",
        /// Only the program can bring the queue back.
        Deleted = "deleted",
    }
}

words! {
    /// Where the messages go. The other queue is a healthy classic one.
    Route {
        /// To the target, through the default exchange.
        ByName = "by-name",
        /// To the target, through a direct exchange.
        Direct = "direct",
        /// To the target and the other queue.
        Fanout = "fanout",
        /// The first message of a commit goes to the other queue, and the rest to the target.
        Split = "split",
    }
}

words! {
    /// How much the program's topology says.
    Stated {
        All = "all",
        /// The topology is passive. It has the types and the bindings, but no length limit.
        Passive = "passive",
        /// The target has the default type of its virtual host, and its limit from a policy.
        Untyped = "untyped",
        Exchange = "exchange",
        Nothing = "nothing",
    }
}

words! {
    /// How the program commits.
    Interface {
        Transaction = "transaction",
        /// Each commit also acks an input from a quorum queue, which the topology does not state.
        ConsumeTx = "consume-tx",
    }
}

words! {
    /// How many messages a commit has.
    Size {
        Single = "single",
        Several = "several",
    }
}

words! {
    /// What happens to the program.
    Event {
        Calm = "calm",
        /// One commit has a message whose header `CC` is a string. The program tries it five times.
        BadHeader = "bad-header",
        /// The first two attempts of commit number N lose their connections after N milliseconds.
        Cuts = "cuts",
        /// Like `cuts`, but the process ends.
        Crashes = "crashes",
        /// Two attempts of one commit lose their connections before a byte has reached the broker.
        EarlyCuts = "early-cuts",
        /// Inputs time out after 8 seconds: while a commit waits for the target, or else before one.
        Timeout = "timeout",
    }
}
