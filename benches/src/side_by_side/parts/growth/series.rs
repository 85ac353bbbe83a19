//! The things that grow, and what the page says of each.

/// One thing that grows while all else stays the same.
pub(super) struct Series {
    /// Names the works in the raw data, and the file of the plot.
    pub(super) name: &'static str,
    /// Names the thing on the page.
    pub(super) title: &'static str,
    pub(super) kind: Kind,
    pub(super) values: &'static [u64],
    /// What the program does.
    pub(super) setup: &'static str,
    /// Why the cost changes as it does, and what follows for a user.
    pub(super) lesson: &'static str,
}

/// How a value becomes a load.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Window,
    Body,
    Consumers,
    /// The arguments of `scale-load`, which the value follows.
    Scale(&'static str),
    /// The broker withholds this many confirms: 0 or 1.
    Stuck,
}

impl Series {
    pub(super) fn work(&self, value: u64) -> String {
        let name: &str = self.name;
        match self.kind {
            Kind::Window | Kind::Body => format!("confirmed publish, {value} {name}"),
            Kind::Consumers | Kind::Scale(_) => format!("{value} {name}"),
            Kind::Stuck if value == 0 => format!("no {name}"),
            Kind::Stuck => format!("the first {name}"),
        }
    }
}

pub(super) static SERIES: [Series; 7] = [
    Series {
        name: "messages in flight",
        title: "Messages in flight",
        kind: Kind::Window,
        values: &[1, 10, 100, 1_000, 10_000, 100_000],
        setup: "The program publishes until this many messages are in flight. Then it awaits the \
                oldest confirm before each further publish.",
        lesson: "A message that travels alone needs its own system calls, while messages in \
                 flight together share them. So keep 100 to 1,000 messages in flight. More than \
                 that take memory and save little CPU time.",
    },
    Series {
        name: "octets of body",
        title: "Bytes in a body",
        kind: Kind::Body,
        values: &[0, 16, 256, 4 << 10, 64 << 10, 1 << 20, 16 << 20],
        setup: "The program publishes bodies of this size, which it has prepared in advance. At \
                most 64 MiB are in flight.",
        lesson: "Up to a few hundred bytes, the size matters little. The client does not copy a \
                 large body, but the kernel does. That is why the CPU time grows much faster \
                 than the instructions.",
    },
    Series {
        name: "channels, all in use",
        title: "Channels, all in use",
        kind: Kind::Scale("publish --traffic on-all --channels"),
        values: &[1, 10, 100, 1_000, 2_047],
        setup: "The program opens this many channels on one connection, and publishes on each \
                in turn.",
        lesson: "Each write to the socket takes some work for every channel that has published \
                 since the last write. With more channels, fewer messages share that work. So \
                 more channels do not make the client faster.",
    },
    Series {
        name: "channels, the last in use",
        title: "Channels, only one in use",
        kind: Kind::Scale("publish --traffic on-last --channels"),
        values: &[1, 10, 100, 1_000, 2_047],
        setup: "The program opens this many channels, and publishes only on the last one.",
        lesson: "An idle channel takes memory, but it adds no work to the messages of other \
                 channels.",
    },
    Series {
        name: "consumers on a channel",
        title: "Consumers on one channel",
        kind: Kind::Consumers,
        values: &[1, 10, 100, 1_000],
        setup: "Here the program consumes. This many consumers share the messages equally. Each \
                runs in its own task, and acks every delivery.",
        lesson: "With more consumers, it takes longer to find the one that a delivery is for, and \
                 each task finds fewer deliveries when it wakes up. The rate also depends on the \
                 null broker, which runs a thread for each consumer.",
    },
    Series {
        name: "tasks on a channel",
        title: "Tasks on one channel",
        kind: Kind::Scale("tasks --tasks"),
        values: &[1, 2, 4, 8, 16, 32, 64],
        setup: "This many tasks publish on the same channel. Together they keep up to 1,000 \
                messages in flight.",
        lesson: "Tasks can share a channel at little cost. They all run on one thread here, so \
                 this does not measure threads that contend for it. Memory grows because each \
                 task of this program has its own set of prepared messages.",
    },
    Series {
        name: "tag stuck open",
        title: "Confirms that never come",
        kind: Kind::Stuck,
        values: &[0, 1],
        setup: "In the first row, the broker confirms every message. In the second, it never \
                confirms the first message, but confirms all that follow.",
        lesson: "The client sets the waiting message aside, which costs each later confirm a \
                 lookup. Later messages do not pile up in memory behind it.",
    },
];
