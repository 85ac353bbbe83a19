//! Gets the bytes of certificates and keys, up to a limit.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;

use crate::auth::Secret;
use crate::config::{Pem, TlsConfigError};

/// Over a hundred times the size of a bundle of all public authorities.
const MAX_SIZE: usize = 32 << 20;
const TOO_LARGE: &str = "it has more than 32 MiB, the limit for certificates and keys";

/// A pipe does not tell its size, and a buffer that grows would leave copies of a key behind.
const MIN_CAPACITY: usize = 16 << 10;

pub(super) fn bytes_of(origin: &Pem) -> Result<Arc<Secret>, TlsConfigError> {
    match origin {
        Pem::Memory(bytes, _) if bytes.reveal().len() <= MAX_SIZE => Ok(bytes.clone()),
        Pem::Memory(..) => Err(TlsConfigError::Malformed {
            origin: origin.to_string(),
            text: TOO_LARGE.to_owned(),
        }),
        Pem::File(path) => match read(path) {
            Ok(bytes) => Ok(Arc::new(bytes)),
            Err(error) => Err(TlsConfigError::File {
                path: path.clone(),
                kind: error.kind(),
                text: error.to_string(),
            }),
        },
    }
}

pub(super) fn is_too_large(error: &TlsConfigError) -> bool {
    matches!(error, TlsConfigError::File { kind, .. } if *kind == ErrorKind::FileTooLarge)
}

fn read(path: &Path) -> io::Result<Secret> {
    let file: File = File::open(path)?;
    let size: u64 = file.metadata().map_or(0, |metadata| metadata.len());
    let size: usize = usize::try_from(size).unwrap_or(MAX_SIZE);
    let mut bytes: Vec<u8> = Vec::with_capacity(size.clamp(MIN_CAPACITY, MAX_SIZE + 1));
    match file.take(MAX_SIZE as u64 + 1).read_to_end(&mut bytes)? {
        ..=MAX_SIZE => Ok(bytes.into()),
        _ => Err(io::Error::new(ErrorKind::FileTooLarge, TOO_LARGE)),
    }
}
