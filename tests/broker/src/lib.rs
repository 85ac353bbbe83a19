#![cfg_attr(feature = "broker", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "broker"),
    doc = "Without the feature `broker`, this crate only re-exports `amqp_codec::server` as [`protocol`]."
)]
#![forbid(unsafe_code)]
// docs.rs shows which feature an item needs.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "broker")]
mod broker;
#[cfg(feature = "broker")]
mod json;
pub mod protocol;

pub use amqp_codec as codec;
#[cfg(feature = "broker")]
#[doc(hidden)]
pub use broker::effective_policy;
#[cfg(feature = "broker")]
pub use broker::{
    Broker, Builder, Client, DefinitionsError, DeprecatedFeature, Export, ExportedBinding,
    ExportedExchange, ExportedPermission, ExportedPolicy, ExportedQueue, Fault, NotArrived,
    NotEmpty, Often, OnConnect, OnDeliver, OnPublish, PatternError, Permissions, PolicyMatches,
    Queue, Refusal, UnknownVersion, Version,
};
