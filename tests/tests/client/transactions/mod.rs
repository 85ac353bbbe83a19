//! `Transaction` and `consume_tx`: what a commit stores, acks and reports.

mod commit_kinds;
mod confirmed_commits;
mod consume_tx;
mod full_queues;
mod size_limit;
mod type_questions;
