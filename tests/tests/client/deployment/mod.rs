//! Deployments that others have set up, and the mistakes that people make in them.

mod dead_letter_key;
mod errors;
mod handles;
mod inputs;
mod outages;
mod parked_queue;
mod policies;
mod shop;
mod stopping;
mod way_back;
mod workers;
