//! Deployments that others have set up, and the mistakes that people make in them.

mod dead_letter_key;
mod errors;
mod handles;
mod inputs;
mod outages;
mod policies;
mod stopping;
mod workers;
