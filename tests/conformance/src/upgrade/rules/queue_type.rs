//! The types of queues, and when a default type applies.

use amqp_codec::queue;

/// A type of queue that RabbitMQ has without plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum QueueType {
    Classic,
    Quorum,
    Stream,
}

impl QueueType {
    pub(crate) const ALL: [Self; 3] = [Self::Classic, Self::Quorum, Self::Stream];

    /// The value of `x-queue-type`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }

    /// The type for a value of `x-queue-type`. Some exports have the name of RabbitMQ's module
    /// instead (`rabbit_queue_type`).
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "classic" | "rabbit_classic_queue" => Some(Self::Classic),
            "quorum" | "rabbit_quorum_queue" => Some(Self::Quorum),
            "stream" | "rabbit_stream_queue" => Some(Self::Stream),
            _ => None,
        }
    }

    /// The type that a declaration without `x-queue-type` gets if `self` is the default.
    ///
    /// Only the flags count. With an argument that the default type does not take, the declaration
    /// is refused, and does not become a classic queue (`rabbit_amqqueue`).
    pub(crate) fn for_declaration(self, declaration: &queue::Declare<'_>) -> Self {
        match declaration.durable && !declaration.exclusive && !declaration.auto_delete {
            true => self,
            false => Self::Classic,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixtures::table;
    use super::QueueType::{Classic, Quorum};
    use super::*;

    #[test]
    fn types_are_found_by_name() {
        for queue_type in QueueType::ALL {
            assert_eq!(QueueType::named(queue_type.name()), Some(queue_type));
        }
        assert_eq!(QueueType::named("rabbit_quorum_queue"), Some(Quorum));
        assert_eq!(QueueType::named("undefined"), None);
    }

    #[test]
    fn only_the_flags_keep_a_queue_from_the_default_type() {
        let cases = [
            // durable, exclusive, auto-delete
            (true, false, false, Quorum),
            (false, false, false, Classic),
            (true, true, false, Classic),
            (true, false, true, Classic),
        ];
        for (durable, exclusive, auto_delete, expected) in cases {
            let declaration = queue::Declare {
                durable,
                exclusive,
                auto_delete,
                arguments: table(&json!({"x-max-priority": 5})),
                ..Default::default()
            };
            let found = Quorum.for_declaration(&declaration);
            assert_eq!(found, expected, "{declaration:?}");
        }
    }
}
