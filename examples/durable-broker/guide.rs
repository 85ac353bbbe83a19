//! Runs the code of the guide for authors of brokers.

#[cfg(doctest)]
#[doc = include_str!("../../docs/writing-a-broker.md")]
struct Guide;
