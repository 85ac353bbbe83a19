//! The fields of an X.509 certificate of any version (RFC 5280, section 4.1). rustls reads only
//! version 3, and does not export the fields.

use std::iter;

use der::asn1::{AnyRef, BitStringRef, GeneralizedTime, UtcTime};
use der::{Decode, Tag, TagNumber, Tagged};
use tokio_rustls::rustls::pki_types::UnixTime;

const VERSION: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(0),
};
const EXTENSIONS: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(3),
};

// Object identifiers, encoded.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];

// Flags in the first byte of the key usage, and of Netscape's type.
const KEY_CERT_SIGN: u8 = 0x04;
const SSL_CA: u8 = 0x04;

// Kinds of alternative names.
const DNS_NAME: TagNumber = TagNumber(2);
const IP_ADDRESS: TagNumber = TagNumber(7);

/// A field is decoded only when it is needed, so an oddity in another field does no harm.
pub(super) struct Certificate<'d> {
    pub(super) issuer: AnyRef<'d>,
    pub(super) subject: AnyRef<'d>,
    /// The whole `SubjectPublicKeyInfo`.
    pub(super) public_key: &'d [u8],
    is_version_1: bool,
    validity: AnyRef<'d>,
    extensions: Option<AnyRef<'d>>,
}

impl<'d> Certificate<'d> {
    /// Returns `None` unless `der` is one whole certificate.
    pub(super) fn parse(der: &'d [u8]) -> Option<Self> {
        let [signed, _algorithm, signature] = first_fields(AnyRef::from_der(der).ok()?)?;
        signature.tag().assert_eq(Tag::BitString).ok()?;
        signed.sequence(Self::read_signed_part).ok()
    }

    fn read_signed_part(reader: &mut impl der::Reader<'d>) -> der::Result<Self> {
        // Version 1 omits this field.
        let is_version_1: bool = Tag::peek(reader)? != VERSION;
        if !is_version_1 {
            reader.tlv_bytes()?;
        }
        let (_serial, _algorithm) = (reader.tlv_bytes()?, reader.tlv_bytes()?);
        Ok(Certificate {
            is_version_1,
            issuer: reader.decode()?,
            validity: reader.decode()?,
            subject: reader.decode()?,
            public_key: reader.tlv_bytes()?,
            extensions: values(reader.read_slice(reader.remaining_len())?)
                .find(|field| field.tag() == EXTENSIONS),
        })
    }

    /// Returns the algorithm of the public key and the key itself, as providers take them.
    pub(super) fn key_parts(&self) -> Option<(&'d [u8], &'d [u8])> {
        let [algorithm, key] = first_fields(AnyRef::from_der(self.public_key).ok()?)?;
        let key: BitStringRef<'d> = key.decode_as().ok()?;
        Some((algorithm.value(), key.as_bytes()?))
    }

    /// Returns the first and the last moment at which the certificate is valid.
    pub(super) fn validity(&self) -> Option<(UnixTime, UnixTime)> {
        let [not_before, not_after] = first_fields(self.validity)?;
        Some((time(not_before).ok()?, time(not_after).ok()?))
    }

    pub(super) fn common_names(&self) -> impl Iterator<Item = &'d [u8]> {
        entries(self.subject, COMMON_NAME)
    }

    pub(super) fn has_extensions(&self) -> bool {
        self.extensions.is_some()
    }

    pub(super) fn has_alt_names(&self) -> bool {
        self.extension(SUBJECT_ALT_NAME).is_some()
    }

    /// Whether an alternative name is that of a host. Some authorities have an e-mail address there.
    pub(super) fn has_alt_host(&self) -> bool {
        values(self.extension(SUBJECT_ALT_NAME).unwrap_or_default())
            .flat_map(fields)
            .any(|name| [DNS_NAME, IP_ADDRESS].contains(&name.tag().number()))
    }

    /// Whether it may issue certificates if it is trusted. The rules are those of OpenSSL, which
    /// allow for roots that are older than basic constraints.
    pub(super) fn is_authority(&self) -> bool {
        let may_sign: Option<bool> = self.flag(KEY_USAGE, KEY_CERT_SIGN);
        match (self.extension(BASIC_CONSTRAINTS), may_sign) {
            (_, Some(false)) => false,
            (Some(constraints), _) => values(constraints)
                .flat_map(fields)
                .next()
                .is_some_and(|ca| ca.tag() == Tag::Boolean && matches!(ca.value(), [1..=u8::MAX])),
            (None, Some(true)) => true,
            (None, None) if self.is_version_1 => self.subject == self.issuer,
            (None, None) => self.flag(NETSCAPE_TYPE, SSL_CA) == Some(true),
        }
    }

    /// Whether its purposes, if it lists any, include that of a TLS server.
    pub(super) fn is_for_servers(&self) -> bool {
        self.extension(EXTENDED_KEY_USAGE).is_none_or(|list| {
            values(list)
                .flat_map(fields)
                .any(|purpose| purpose.value() == SERVER_AUTH)
        })
    }

    /// Reads a flag of an extension that is a bit string. Returns `None` without that extension.
    fn flag(&self, id: &'static [u8], mask: u8) -> Option<bool> {
        let bits: Option<&[u8]> = values(self.extension(id)?).next().map(AnyRef::value);
        Some(matches!(bits, Some([_unused_bits, first, ..]) if first & mask != 0))
    }

    fn extension(&self, id: &'static [u8]) -> Option<&'d [u8]> {
        entries(self.extensions?, id).next()
    }
}

/// Returns the values of the entries with this identifier. Both a name and the extensions are lists
/// of lists of entries, each of which begins with an identifier and ends with a value.
fn entries<'d>(lists: AnyRef<'d>, id: &'static [u8]) -> impl Iterator<Item = &'d [u8]> {
    fields(lists)
        .flat_map(fields)
        .filter(move |entry| fields(*entry).next().map(AnyRef::value) == Some(id))
        .filter_map(|entry| fields(entry).last().map(AnyRef::value))
}

fn time(value: AnyRef<'_>) -> der::Result<UnixTime> {
    Ok(UnixTime::since_unix_epoch(match value.tag() {
        Tag::UtcTime => value.decode_as::<UtcTime>()?.to_unix_duration(),
        _ => value.decode_as::<GeneralizedTime>()?.to_unix_duration(),
    }))
}

pub(super) fn first_fields<const N: usize>(parent: AnyRef<'_>) -> Option<[AnyRef<'_>; N]> {
    Vec::from_iter(fields(parent).take(N)).try_into().ok()
}

/// Returns the fields of a sequence or set, up to the first damaged one.
fn fields(parent: AnyRef<'_>) -> impl Iterator<Item = AnyRef<'_>> {
    values(parent.value())
}

fn values(mut der: &[u8]) -> impl Iterator<Item = AnyRef<'_>> {
    iter::from_fn(move || {
        let (value, rest) = AnyRef::from_der_partial(der).ok()?;
        der = rest;
        Some(value)
    })
}
