//! Replaces `tls.rs` in builds without the feature `rustls`. Options that ask for TLS are refused.

use tokio::io::{AsyncRead, AsyncWrite};

use crate::config::{Tls, TlsConfigError};
use crate::error::{CloseCause, TlsError};

/// An uninhabited stand-in for the TLS connector.
pub(super) enum Connector {}

/// An uninhabited stand-in for the TLS server name.
#[derive(Clone)]
pub(super) enum Name {}

pub(super) struct Secured<S> {
    pub(super) stream: S,
    pub(super) hints: Hints,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Hints;

impl Connector {
    pub(super) async fn new(_tls: Tls, _hosts: Vec<String>) -> Result<Self, TlsConfigError> {
        Err(TlsConfigError::FeatureMissing)
    }

    pub(super) fn server_name(&self, _host: &str) -> Result<Name, TlsConfigError> {
        match *self {}
    }

    pub(super) async fn connect<S>(&self, _stream: S, name: Name) -> Result<Secured<S>, TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        match name {}
    }
}

pub(super) fn post_handshake_error(_cause: &CloseCause, _hints: Hints) -> Option<TlsError> {
    None
}
