//! What a well-behaved client says in the handshake.

use amqp_codec::{LongStr, connection, short, table};

/// A login with PLAIN, and with all capabilities that clients of RabbitMQ announce.
pub fn plain_login(product: &str, user: &str, password: &str) -> connection::StartOk<'static> {
    connection::StartOk {
        client_properties: table! {
            "product" => product,
            "capabilities" => table! {
                "publisher_confirms" => true,
                "exchange_exchange_bindings" => true,
                "basic.nack" => true,
                "consumer_cancel_notify" => true,
                "connection.blocked" => true,
                "authentication_failure_close" => true,
            },
        },
        mechanism: short!("PLAIN"),
        response: LongStr::from(format!("\0{user}\0{password}")),
        locale: short!("en_US"),
    }
}
