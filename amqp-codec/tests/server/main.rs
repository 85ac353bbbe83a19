//! The protocol layer by transcripts, in virtual time: what a client sends, what the broker is told, what the client gets.

mod acknowledgements;
mod bounds;
mod channels;
mod confirms;
mod consuming;
mod decisions;
mod features;
mod foreign_ids;
mod handshake;
mod late_commits;
mod late_deliveries;
mod late_gets;
mod late_publishes;
mod late_requests;
mod requests;
mod session;
mod time;
mod too_large;
mod transactions;
