//! Workers: retries, parking, results, outages and stopping, also on queues that an operator has
//! set up. RPC servers are tested here where they work like workers.

mod batches;
mod database_outages;
mod dead_letter_key;
mod events;
mod existing_queues;
mod failed_messages;
mod lifecycle;
mod parked_queue;
mod policies;
mod rate_limit;
mod refused_copies;
mod reports;
mod reserve;
mod results;
mod retry_routing;
mod shop;
mod stopping;
mod unavailable_queues;
