//! As much of DER as it takes to tell files apart and to order a chain. rustls exports no parser.

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const SEQUENCE: u8 = 0x30;
/// The tag of a certificate's version. Version 1 omits that field.
const VERSION: u8 = 0xa0;

#[derive(Clone, Copy)]
pub(super) struct Value<'d> {
    pub(super) tag: u8,
    pub(super) content: &'d [u8],
    /// The tag, the length and the content.
    pub(super) whole: &'d [u8],
}

/// Takes one value from the front of `input`.
pub(super) fn take<'d>(input: &mut &'d [u8]) -> Option<Value<'d>> {
    let (&[tag, first], rest) = input.split_first_chunk()?;
    let (len, rest): (usize, &[u8]) = match first {
        0..=0x7f => (first.into(), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            let append = |len: usize, digit: &u8| len << 8 | usize::from(*digit);
            (digits.iter().fold(0, append), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(len)?;
    let whole: &[u8] = input.get(..input.len() - rest.len())?;
    *input = rest;
    Some(Value {
        tag,
        content,
        whole,
    })
}

/// Returns the first `N` values in `content`.
pub(super) fn fields<const N: usize>(mut content: &[u8]) -> Option<[Value<'_>; N]> {
    let fields: Option<Vec<Value<'_>>> = (0..N).map(|_| take(&mut content)).collect();
    fields?.try_into().ok()
}

/// The fields of an X.509 certificate (RFC 5280, section 4.1) that link it to its key and its issuer.
pub(super) struct Certificate<'d> {
    pub(super) is_version_1: bool,
    pub(super) issuer: &'d [u8],
    pub(super) subject: &'d [u8],
    pub(super) public_key: &'d [u8],
}

impl<'d> Certificate<'d> {
    /// Returns `None` unless `der` is one whole certificate.
    pub(super) fn parse(mut der: &'d [u8]) -> Option<Self> {
        let [signed, _algorithm, signature] = fields(take(&mut der)?.content)?;
        let mut signed: &[u8] = signed.content;
        let is_version_1: bool = signed.first() != Some(&VERSION);
        if !is_version_1 {
            take(&mut signed)?;
        }
        let [_serial, _algorithm, issuer, _validity, subject, key] = fields(signed)?;
        (der.is_empty() && signature.tag == BIT_STRING).then_some(Certificate {
            is_version_1,
            issuer: issuer.whole,
            subject: subject.whole,
            public_key: key.whole,
        })
    }
}
