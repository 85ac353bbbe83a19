//! The rules that hold during every check. Each has a result only if the observer sees it broken.

use amqp_codec::observer::{Breach, Rule};

use crate::judge::check::Source::{Spec, Text};
use crate::judge::check::{Builder, Check, check};
use crate::judge::harm::Harm;
use crate::wire::extension;
use crate::wire::failure::Failure;

const GUIDE: &str = "Consumer Acknowledgements and Publisher Confirms";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Invariant {
    Channels,
    Confirms,
    Consumers,
    Content,
    DeliveryTags,
    Methods,
    Prefetch,
    Returns,
    Settlements,
}

impl Invariant {
    pub(crate) const ALL: [Self; 9] = [
        Self::Channels,
        Self::Confirms,
        Self::Consumers,
        Self::Content,
        Self::DeliveryTags,
        Self::Methods,
        Self::Prefetch,
        Self::Returns,
        Self::Settlements,
    ];

    /// The one that is broken, and how. Profiles compare what is found, so that has no numbers.
    pub(crate) fn broken_by(breach: &Breach) -> (Self, Failure) {
        let (invariant, found): (Self, &str) = match breach.rule {
            Rule::ChannelNotOpen(_) | Rule::ChannelOpenedTwice => {
                (Self::Channels, "a method on a channel in another state")
            }
            Rule::UnknownPublish(_) | Rule::ConfirmedTwice(_) => {
                (Self::Confirms, "a confirm that no publish waits for")
            }
            Rule::UnknownConsumer(_) => (Self::Consumers, "a delivery to an unknown consumer"),
            Rule::ContentOrder => (Self::Content, "the frames of a message out of order"),
            Rule::RepeatedDeliveryTag(_) => (Self::DeliveryTags, "a tag that is not higher"),
            Rule::PrefetchExceeded(_) => (Self::Prefetch, "a delivery beyond the prefetch"),
            Rule::UnexpectedReturn => (Self::Returns, "a return that fits no publish"),
            Rule::UnknownDelivery(_) => (Self::Settlements, "a tag that is not outstanding"),
            _ => (Self::Methods, "a method that is out of place"),
        };
        (invariant, Failure::new("none", found).detail(breach))
    }

    /// Its rule, as a check that is never run.
    pub(crate) fn rule(self) -> Check {
        let rule: Builder = match self {
            Self::Channels => check("observer/channels")
                .must(
                    Spec("channel.open"),
                    "a channel is opened once, and used only while it is open",
                )
                .harm(Harm::Valid),
            Self::Confirms => check("observer/confirms")
                .rabbitmq(
                    GUIDE,
                    "a confirm is for a publish of its channel that has had none",
                )
                .harm(Harm::Messages)
                .promised_by(extension::CONFIRMS),
            Self::Consumers => check("observer/consumers")
                .must(
                    Spec("basic.deliver"),
                    "a delivery names a consumer of its channel",
                )
                .harm(Harm::Valid),
            Self::Content => check("observer/content")
                .must(
                    Text("4.2.6 Content Framing"),
                    "a message is a method, a header and the whole body",
                )
                .harm(Harm::Messages),
            Self::DeliveryTags => check("observer/delivery-tags")
                .rabbitmq(
                    GUIDE,
                    "the delivery tags of a channel are positive, and grow",
                )
                .harm(Harm::Messages),
            Self::Methods => check("observer/methods")
                .must(
                    Spec("basic.get and tx"),
                    "a reply has a request, and a method fits the mode of its channel",
                )
                .harm(Harm::Valid),
            Self::Prefetch => check("observer/prefetch")
                .must(
                    Spec("basic.qos.prefetch-count"),
                    "a consumer has no more unsettled deliveries than its prefetch",
                )
                .harm(Harm::Valid),
            Self::Returns => check("observer/returns")
                .rabbitmq(
                    GUIDE,
                    "only a mandatory message is returned: once, unchanged, and before its confirm",
                )
                .harm(Harm::Messages)
                .promised_by(extension::CONFIRMS),
            Self::Settlements => check("observer/settlements")
                .must(
                    Spec("basic.ack"),
                    "a client settles only the deliveries that are outstanding",
                )
                .harm(Harm::Messages),
        };
        rule.since(5).without_body()
    }
}
