//! Tests in which a private RabbitMQ node judges the rules.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `AMQP_RULES_SERIES` | the series of the node, in spite of the `v4_3` in the tests' names | `4.3` |
//! | `AMQP_RULES_SEEDS` | the seeds of the generated exports | `0..8` |
//!
//! ```sh
//! AMQP_RULES_SERIES=3.13 AMQP_RULES_SEEDS=0..300 cargo test -p amqp-conformance --lib on_rabbitmq
//! ```

mod behaviour;
mod declarations;
mod generator;
mod imports;
mod node;
mod probe;
