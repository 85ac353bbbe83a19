//! What the operator of a service sees of its failures, and how they are repaired.

mod listings;
mod outages;
mod replays;
mod reports;
mod results;
mod safe_queues;
mod uncopyable;
