//! A live broker as a whole: whether it can be used, what its operator has set, and how a run
//! leaves it clean.

pub(crate) mod after_alarm;
pub(crate) mod arguments;
pub mod context;
pub mod control;
pub(crate) mod interrupt;
pub(crate) mod leftovers;
pub(crate) mod live;
pub(crate) mod policy;
pub mod preflight;
pub(crate) mod probe;
pub(crate) mod size;
