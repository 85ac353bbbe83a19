//! The delivery limit of a quorum queue costs no good message, and the guard against it harms no
//! ordinary program.

mod backlog;
mod copies;
mod crashes;
mod giving_back;
mod ordinary;
mod outages;
mod questions;
