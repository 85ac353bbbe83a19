#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
// docs.rs shows which feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod broker;
mod json;
pub mod protocol;

pub use amqp_codec as codec;
#[doc(hidden)]
pub use broker::effective_policy;
pub use broker::{
    Broker, Builder, Client, DefinitionsError, DeprecatedFeature, Export, ExportedBinding,
    ExportedExchange, ExportedPermission, ExportedPolicy, ExportedQueue, Fault, NotArrived,
    NotEmpty, Often, OnConnect, OnDeliver, OnPublish, PatternError, Permissions, PolicyMatches,
    Queue, Refusal, UnknownVersion, Version,
};
