//! The client's connections and channels: how it is configured, how many it uses, what a flush
//! reports, and how runtimes share it. [`crate::recovery`] has their failures.

mod channel_use;
mod configuration;
mod flush;
mod idle_channels;
mod moving_publishers;
mod runtimes;
