//! Tests in which a private RabbitMQ node judges the rules.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `AMQP_RULES_SERIES` | the node's series, although the tests are named `v4_3` | that of the other tests named `v4_3` |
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
