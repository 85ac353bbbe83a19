//! What the client's readers import from their own crate and from tokio-rustls. `lib.rs` puts it
//! at the same paths. The fuzzer thus needs neither a public API nor a build of rustls.

pub(crate) use amqp_client::auth;

#[path = "../../../amqp-client/src/config/tls.rs"]
pub(crate) mod config;
#[path = "../../../amqp-client/src/error/text.rs"]
pub(crate) mod error;

pub(crate) mod rustls {
    pub(crate) use rustls_pki_types as pki_types;
}
