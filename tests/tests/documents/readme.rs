//! The README's programs run on each broker that the in-memory broker imitates. The folder `readme`
//! has a copy of each, because Rust cannot include a block of Markdown as code.
#![allow(clippy::print_stdout, reason = "the programs print")]

use std::cell::Cell;

use amqp_broker::Version;

thread_local!(static VERSION: Cell<Version> = Cell::default());

/// Stands in for `amqp_broker` in the programs.
mod imitation {
    pub(super) struct Broker;

    impl Broker {
        pub(super) async fn start() -> std::io::Result<amqp_broker::Broker> {
            let builder = amqp_broker::Broker::builder();
            builder.version(super::VERSION.get()).start().await
        }
    }
}

macro_rules! program {
    ($name:ident, $file:literal) => {
        mod $name {
            use super::imitation as amqp_broker;

            include!($file);

            #[test]
            fn runs_on_each_imitation() {
                let block = format!("```rust\n{}```", include_str!($file));
                assert!(super::README.contains(&block), "copy it to {}", $file);
                for version in super::VERSIONS {
                    super::VERSION.set(version);
                    main().unwrap_or_else(|error| panic!("{version:?}: {error:#}"));
                }
            }
        }
    };
}

const README: &str = include_str!("../../../README.md");
const VERSIONS: [Version; 4] = [
    Version::V4_0,
    Version::V4_3,
    Version::LavinMq,
    Version::RobustMq,
];

program!(client, "readme/client.rs");
program!(connection, "readme/connection.rs");
