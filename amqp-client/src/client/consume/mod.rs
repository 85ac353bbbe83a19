//! Subscriptions, their deliveries, and workers.
//!
//! Each subscription has one task, its [`owner`], which starts, replaces and ends its consumers. The application only
//! takes deliveries from the [`feed`] and settles them. A delivery is *unread* until the application takes it, then
//! *held* until it is settled. If it is dropped instead, it is *abandoned*.

pub(super) mod delivery;
mod ending;
pub(super) mod existing;
pub(super) mod failure;
pub(super) mod feed;
mod get;
pub(super) mod handling;
mod life;
mod owner;
mod places;
mod position;
mod replay;
mod retries;
mod route;
mod source;
mod stream;
pub(super) mod subscription;
mod turns;
pub(super) mod worker;
