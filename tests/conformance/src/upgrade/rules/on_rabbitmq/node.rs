//! The node under test, and calls into it that take and return JSON.

use std::sync::atomic::{AtomicU64, Ordering};

use amqp_codec::ShortStr;
use amqp_tests::rabbitmq::Builder;
use amqp_tests::{Broker, RawClient, Version};
use serde_json::Value as Json;

use super::super::Series;

/// The channel that [`Node::connect`] opens.
pub(super) const CHANNEL: u16 = 1;

pub(super) struct Node {
    pub broker: Broker,
    pub series: Series,
    call_count: AtomicU64,
}

impl Node {
    /// Starts a node of the series that `AMQP_RULES_SERIES` names.
    pub(super) async fn start() -> Self {
        let builder = match std::env::var("AMQP_RULES_SERIES") {
            Ok(name) => Builder::of_series(&name).expect("AMQP_RULES_SERIES names a series"),
            Err(_) => Broker::builder(Version::V4_3),
        };
        let broker = builder.start().await;
        let version = broker.eval("list_to_atom(rabbit_misc:version())").await;
        let series = Series::of_version(version.trim().trim_matches('\''));
        Self {
            broker,
            series: series.expect("the node tells its version"),
            call_count: AtomicU64::new(0),
        }
    }

    /// Connects to the default virtual host, and opens [`CHANNEL`] with confirms.
    pub(super) async fn connect(&self) -> RawClient {
        let mut client = RawClient::open(self.broker.address(), "/").await;
        client.open_confirm_channel(CHANNEL).await;
        client
    }

    /// Evaluates Erlang expressions, which find `input` in the variable `Input`.
    pub(super) async fn call(&self, expressions: &str, input: &Json) -> Json {
        let number = self.call_count.fetch_add(1, Ordering::Relaxed);
        let path = self.broker.directory().join(format!("call-{number}.json"));
        std::fs::write(&path, input.to_string()).expect("the node's directory is writable");

        self.broker
            .eval(&format!(
                "{{ok, InputText}} = file:read_file({path:?}),
                 Input = rabbit_json:decode(InputText),
                 Output = begin {expressions} end,
                 ok = file:write_file({path:?}, rabbit_json:encode(Output))"
            ))
            .await;

        let output = std::fs::read(&path).expect("the node has written its output");
        serde_json::from_slice(&output).expect("the node writes JSON")
    }

    /// Imports each of these definitions files, and returns `Err` with the reason for each one that
    /// the node refuses.
    pub(super) async fn import(&self, files: &[Json]) -> Vec<Result<(), String>> {
        const IMPORT: &str = r#"
            [case catch rabbit_definitions:import_raw(iolist_to_binary(File)) of
                 ok -> null;
                 Refusal -> unicode:characters_to_binary(io_lib:format("~0tp", [Refusal]))
             end || File <- Input]"#;

        let texts = files.iter().map(Json::to_string).collect();
        let refusals: Vec<Option<String>> =
            serde_json::from_value(self.call(IMPORT, &texts).await).expect("a list of refusals");
        refusals
            .into_iter()
            .map(|refusal| refusal.map_or(Ok(()), Err))
            .collect()
    }
}

pub(super) fn short(text: &str) -> ShortStr<'_> {
    ShortStr::try_from(text).expect("a name of at most 255 bytes")
}
