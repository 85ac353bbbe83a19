//! Publishers, batches and sinks: their options, order, deadlines and outcomes. [`fault_table`]
//! tries every way to publish against every fault.

mod channels;
mod fault_table;
mod order;
mod outbox;
mod publisher;
mod refused_messages;
mod returns;
mod silence;
mod timing;
