//! Races between threads, played on one thread.
//!
//! Each test has a call that is [interrupted](crate::mutex::interruption), and an action that stands
//! for the other threads. It runs once for each point of the call, so it does not depend on where
//! the race is, or on the load of the machine.

mod closing;
mod consuming;
mod health;
mod publishing;
mod stage;
