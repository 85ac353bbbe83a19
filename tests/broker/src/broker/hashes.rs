//! Passwords, in plain text or as RabbitMQ stores them.

use md5::Md5;
use sha2::{Digest, Sha256, Sha512};

/// Has no `Debug`, so that nothing shows it.
#[derive(Clone)]
pub(crate) enum Password {
    Plain(String),
    /// The hash is that of the salt followed by the password.
    Hashed {
        hashing: Hashing,
        salt: [u8; 4],
        hash: Vec<u8>,
    },
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Hashing {
    Sha256,
    Sha512,
    Md5,
}

impl Password {
    /// Reads a salt followed by a hash. `None` if the length is wrong.
    pub(crate) fn hashed(hashing: Hashing, salted: &[u8]) -> Option<Self> {
        let (&salt, hash) = salted.split_first_chunk()?;
        let hash = hash.to_vec();
        (hash.len() == hashing.hash(&[]).len()).then_some(Self::Hashed {
            hashing,
            salt,
            hash,
        })
    }

    /// Not in constant time, because the passwords of a test broker are no secrets.
    pub(crate) fn is(&self, password: &str) -> bool {
        match self {
            Self::Plain(plain) => plain == password,
            Self::Hashed {
                hashing,
                salt,
                hash,
            } => hashing.hash(&[salt, password.as_bytes()].concat()) == *hash,
        }
    }
}

impl Hashing {
    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
            Self::Md5 => Md5::digest(bytes).to_vec(),
        }
    }
}
