//! Subscriptions and their deliveries.
//!
//! Each subscription has one task, its [`owner`], which starts, replaces and ends its consumers. The application only
//! takes deliveries from the [`feed`] and settles them. A delivery is *unread* until the application takes it, then
//! *held* until it is settled. If it is dropped instead, it is *abandoned*.

pub(super) mod delivery;
mod ending;
pub(super) mod feed;
pub(super) mod get;
mod life;
mod owner;
mod source;
pub(super) mod state;
pub(super) mod stream;
pub(super) mod subscription;
pub(super) mod tx;
