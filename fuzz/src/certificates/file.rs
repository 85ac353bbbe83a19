//! Stands in for the client's module of this name. A fuzzer's input is in memory.

use std::sync::Arc;

use crate::auth::Secret;
use crate::config::{Pem, TlsConfigError};

pub(super) fn bytes_of(origin: &Pem) -> Result<Arc<Secret>, TlsConfigError> {
    match origin {
        Pem::Memory(bytes, _) => Ok(bytes.clone()),
        Pem::File(_) => unreachable!("the target names no file"),
    }
}
