//! How fields are declared and encoded.

use proc_macro2::{Ident, Literal, TokenStream};
use quote::{format_ident, quote};

use crate::model::{Field, Specification, Type};

use super::names;

/// A field with its Rust name and its type.
pub(super) struct Typed<'a> {
    pub(super) field: &'a Field,
    pub(super) ident: Ident,
    pub(super) kind: Type,
}

impl<'a> Typed<'a> {
    /// The fields with their types. Skips fields of an unknown domain, which a checked specification does not have.
    pub(super) fn all(spec: &Specification, fields: &'a [Field]) -> Vec<Self> {
        let typed = |field: &'a Field| {
            let kind = spec.type_of(field)?;
            Some(Self {
                field,
                ident: names::field(&field.name),
                kind,
            })
        };
        fields.iter().filter_map(typed).collect()
    }

    /// Whether the value may borrow.
    pub(super) fn borrows(&self) -> bool {
        matches!(self.kind, Type::Shortstr | Type::Longstr | Type::Table)
    }

    pub(super) fn is_table(&self) -> bool {
        self.kind == Type::Table
    }

    fn is_short_string(&self) -> bool {
        self.kind == Type::Shortstr
    }

    pub(super) fn is_bit(&self) -> bool {
        self.kind == Type::Bit
    }

    pub(super) fn is_reply_code(&self) -> bool {
        self.field.domain == "reply-code"
    }

    /// The Rust type. Tables in properties are raw.
    pub(super) fn rust_type(&self, property: bool) -> TokenStream {
        match self.kind {
            Type::Bit => quote!(bool),
            Type::Octet => quote!(u8),
            Type::Short if self.is_reply_code() => quote!(ReplyCode),
            Type::Short => quote!(u16),
            Type::Long => quote!(u32),
            Type::Longlong | Type::Timestamp => quote!(u64),
            Type::Shortstr => quote!(ShortStr<'a>),
            Type::Longstr => quote!(LongStr<'a>),
            Type::Table if property => quote!(RawTable<'a>),
            Type::Table => quote!(Table<'a>),
        }
    }

    /// The size in bytes, if it is fixed. Bits have none here, because they share octets.
    pub(super) fn fixed_len(&self) -> Option<usize> {
        match self.kind {
            Type::Octet => Some(1),
            Type::Short => Some(2),
            Type::Long => Some(4),
            Type::Longlong | Type::Timestamp => Some(8),
            Type::Bit | Type::Shortstr | Type::Longstr | Type::Table => None,
        }
    }

    /// The statement that writes `value`, a reference if it may borrow.
    pub(super) fn put(&self, value: &TokenStream) -> TokenStream {
        match self.kind {
            Type::Bit => quote!(buf.put_u8(u8::from(#value));),
            Type::Octet => quote!(buf.put_u8(#value);),
            Type::Short if self.is_reply_code() => quote!(buf.put_u16(#value.0);),
            Type::Short => quote!(buf.put_u16(#value);),
            Type::Long => quote!(buf.put_u32(#value);),
            Type::Longlong | Type::Timestamp => quote!(buf.put_u64(#value);),
            Type::Shortstr => quote!(#value.encode(buf);),
            Type::Longstr | Type::Table => quote!(#value.encode(buf)?;),
        }
    }
}

/// The types of the crate's root that the declarations of these fields name.
pub(super) fn uses(fields: &[Typed<'_>], property: bool) -> Vec<String> {
    let heads = fields
        .iter()
        .filter_map(|it| it.rust_type(property).into_iter().next());
    let is_type = |name: &String| name.starts_with(|c: char| c.is_ascii_uppercase());
    heads.map(|head| head.to_string()).filter(is_type).collect()
}

/// The bit of the property flags for the property at this place.
pub(super) fn flag(place: usize) -> Literal {
    flags(0x8000 >> place)
}

pub(super) fn flags(bits: u16) -> Literal {
    format!("{bits:#06x}")
        .parse()
        .unwrap_or_else(|_| Literal::u16_unsuffixed(bits))
}

/// The groups of fields that share octets: a run of bits is a group, any other field is one by itself.
pub(super) fn runs<'f, 'a>(fields: &'f [Typed<'a>]) -> impl Iterator<Item = &'f [Typed<'a>]> {
    fields.chunk_by(|a, b| a.is_bit() && b.is_bit())
}

/// The mask of the unused bits, if the fields have an octet of flags with unused bits.
pub(super) fn undefined_mask(fields: &[Typed<'_>]) -> Option<Literal> {
    let bits = fields.iter().filter(|field| field.is_bit()).count();
    (1..8).contains(&bits).then(|| mask(u8::MAX << bits))
}

pub(super) fn mask(bits: u8) -> Literal {
    format!("{bits:#04x}")
        .parse()
        .unwrap_or_else(|_| Literal::u8_unsuffixed(bits))
}

/// The expression for the length of the fields of `self`.
pub(super) fn len(fields: &[Typed<'_>]) -> TokenStream {
    sum_of_lengths(
        fields,
        |Typed { ident, .. }| quote!(self.#ident.encoded_len()),
    )
}

/// The expression for the length of the fields. `len_of` makes the term for a field of variable length.
fn sum_of_lengths(fields: &[Typed<'_>], len_of: fn(&Typed<'_>) -> TokenStream) -> TokenStream {
    let octets = usize::from(fields.iter().any(Typed::is_bit));
    let fixed: usize = octets + fields.iter().filter_map(Typed::fixed_len).sum::<usize>();
    let variable: Vec<_> = fields
        .iter()
        .filter(|field| field.borrows())
        .map(len_of)
        .collect();
    let fixed = (fixed > 0 || variable.is_empty()).then(|| Literal::usize_unsuffixed(fixed));
    let terms = fixed.into_iter().map(|fixed| quote!(#fixed));
    let terms = terms.chain(variable);
    quote!(#(#terms)+*)
}

/// The statements that call `write_prefix` and then write the fields of `self`.
pub(super) fn encode(fields: &[Typed<'_>]) -> TokenStream {
    // `as_bytes` checks how a string is stored, so the code calls it only once for each short string.
    let strings = fields
        .iter()
        .filter(|field| field.is_short_string())
        .map(|field| &field.ident);
    let len = sum_of_lengths(fields, |field @ Typed { ident, .. }| {
        match field.is_short_string() {
            true => quote!(1 + #ident.len()),
            false => quote!(self.#ident.encoded_len()),
        }
    });
    let mut statements = quote! {
        #(let #strings = self.#strings.as_bytes();)*
        write_prefix(#len, buf)?;
    };
    for run in runs(fields) {
        if !run[0].is_bit() {
            let ident = &run[0].ident;
            statements.extend(match run[0].is_short_string() {
                true => quote!(crate::primitive::put_short(#ident, buf);),
                false => run[0].put(&quote!(self.#ident)),
            });
            continue;
        }
        let bits = run.iter().enumerate().map(|(place, field)| {
            let ident = &field.ident;
            match place {
                0 => quote!(u8::from(self.#ident)),
                _ => {
                    let place = Literal::usize_unsuffixed(place);
                    quote!((u8::from(self.#ident) << #place))
                }
            }
        });
        let undefined = undefined_mask(fields).map(|mask| quote!((self.undefined_bits & #mask)));
        let bits = bits.chain(undefined);
        statements.extend(quote!(buf.put_u8(#(#bits)|*);));
    }
    statements
}

/// The expression for a copy of `self` that owns its bytes. `name` is the name of the struct.
pub(super) fn owned(name: &str, fields: &[Typed<'_>]) -> TokenStream {
    let name = format_ident!("{name}");
    let values = fields.iter().map(|field| {
        let ident = &field.ident;
        match field.borrows() {
            true => quote!(#ident: self.#ident.into_owned(),),
            false => quote!(#ident: self.#ident,),
        }
    });
    let undefined = undefined_mask(fields).map(|_| quote!(undefined_bits: self.undefined_bits,));
    quote!(#name { #(#values)* #undefined })
}
