//! The nom parsers of all methods and of the properties.

use std::collections::BTreeSet;

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

use crate::model::{Class, Method, Specification, Type};

use super::method::{id, path, variant};
use super::names;
use super::wire::{self, Typed};

pub(super) const ABOUT: &str = "The grammar of methods and properties. The class that carries messages reads its \
    numbers with the inlined parsers of `primitive`, and the other classes with those of nom.";

pub(super) fn items(spec: &Specification) -> Vec<TokenStream> {
    let modules = spec
        .classes
        .iter()
        .map(|class| format_ident!("{}", names::module(&class.name)));
    let modules = BTreeSet::from_iter(modules).into_iter();
    let numbers = numbers_of_nom(spec).into_iter();
    let mut items = vec![
        quote! {
            use nom::Parser;
            use nom::combinator::map_res;
            use nom::number::complete::{#(#numbers),*};
        },
        quote! {
            use super::{Method, #(#modules),*};
            use crate::primitive::{self, Parsed, fail, finish};
            use crate::{
                DecodeError, DecodeErrorKind, Limits, LongStr, MethodId, RawTable, ReplyCode, ShortStr, Table,
            };
        },
    ];
    items.extend(any_method(spec));
    for class in &spec.classes {
        let with_fields = class.methods.iter().filter(|it| !it.fields.is_empty());
        items.extend(with_fields.map(|method| arguments(spec, class, method)));
        if !class.properties.is_empty() {
            items.push(properties(spec, class));
        }
    }
    items
}

/// The parsers of `nom::number` that the grammar uses.
fn numbers_of_nom(spec: &Specification) -> BTreeSet<Ident> {
    let mut numbers = BTreeSet::new();
    for class in &spec.classes {
        let fields = class
            .methods
            .iter()
            .flat_map(|it| Typed::all(spec, &it.fields));
        // The other parsers are paths.
        numbers.extend(fields.filter_map(|field| syn::parse2::<Ident>(parser(class, &field)).ok()));
    }
    numbers
}

/// `Method::decode`, and the parser that chooses by the method's id.
fn any_method(spec: &Specification) -> [TokenStream; 2] {
    let arms = spec.classes.iter().flat_map(|class| {
        class.methods.iter().map(move |method| {
            let (id, name) = (id(class, &method.name), parser_name(class, method));
            if method.fields.is_empty() {
                let (path, variant) = (path(class, &method.name), variant(class, &method.name));
                return quote!(MethodId::#id => Ok((input, Method::#variant(#path {}))),);
            }
            let limited = Typed::all(spec, &method.fields).iter().any(Typed::is_table);
            let limits = limited.then(|| quote!(, limits));
            quote!(MethodId::#id => #name(input #limits),)
        })
    });
    let decode = quote! {
        impl<'a> Method<'a> {
            /// Decodes the payload of a method frame.
            ///
            /// # Errors
            /// The method is unknown, a field is incomplete, bytes follow the last field, or a table is malformed or
            /// exceeds a limit.
            #[inline]
            pub fn decode(payload: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
                finish(payload, method(payload, limits))
            }
        }
    };
    let method = quote! {
        fn method<'a>(payload: &'a [u8], limits: &Limits) -> Parsed<'a, Method<'a>> {
            let (input, (class, method)) = (primitive::be_u16, primitive::be_u16).parse(payload)?;
            match (MethodId { class, method }) {
                #(#arms)*
                id => fail(payload, DecodeErrorKind::UnknownMethod(id)),
            }
        }
    };
    [decode, method]
}

fn parser_name(class: &Class, method: &Method) -> Ident {
    format_ident!("{}", id(class, &method.name).to_string().to_lowercase())
}

/// The parser of one method's arguments. It returns a `Method`, because a `map` for each method would add much generic
/// code to the build.
fn arguments(spec: &Specification, class: &Class, method: &Method) -> TokenStream {
    let fields = Typed::all(spec, &method.fields);
    let (mut parsers, mut values, mut build) = (Vec::new(), Vec::new(), TokenStream::new());
    for run in wire::runs(&fields) {
        parsers.push(parser(class, &run[0]));
        if run[0].is_bit() {
            values.push(quote!(bits));
            for (place, field) in run.iter().enumerate() {
                let (ident, mask) = (&field.ident, wire::mask(1 << place));
                build.extend(quote!(#ident: bits & #mask != 0,));
            }
            continue;
        }
        let ident = &run[0].ident;
        values.push(quote!(#ident));
        build.extend(match run[0].is_reply_code() {
            true => quote!(#ident: ReplyCode(#ident),),
            false => quote!(#ident,),
        });
    }
    if let Some(mask) = wire::undefined_mask(&fields) {
        build.extend(quote!(undefined_bits: bits & #mask,));
    }
    let parse = match parsers.len() {
        1 => quote!(#(let (input, #values) = #parsers(input)?;)*),
        _ => quote!(let (input, (#(#values),*)) = (#(#parsers),*).parse(input)?;),
    };
    let signature = match fields.iter().any(Typed::is_table) {
        true => quote!(<'a>(input: &'a [u8], limits: &Limits) -> Parsed<'a, Method<'a>>),
        false => quote!((input: &[u8]) -> Parsed<'_, Method<'_>>),
    };
    let (name, path, variant) = (
        parser_name(class, method),
        path(class, &method.name),
        variant(class, &method.name),
    );
    // `link` calls the parser of a delivery directly, from code that is compiled in the crate of its user.
    let visibility = (name == "basic_deliver").then(|| quote!(#[inline] pub(crate)));
    quote! {
        #visibility fn #name #signature {
            #parse
            let method = #path { #build };
            Ok((input, Method::#variant(method)))
        }
    }
}

/// The parser of one field, or of the octet that holds a run of bits.
fn parser(class: &Class, field: &Typed<'_>) -> TokenStream {
    let inlined = (!class.properties.is_empty()).then(|| quote!(primitive::));
    match field.kind {
        Type::Bit | Type::Octet => quote!(#inlined be_u8),
        Type::Short => quote!(#inlined be_u16),
        Type::Long => quote!(#inlined be_u32),
        Type::Longlong | Type::Timestamp => quote!(#inlined be_u64),
        Type::Shortstr => quote!(ShortStr::parse),
        Type::Longstr => quote!(LongStr::parse),
        Type::Table => quote!(Table::parser(limits)),
    }
}

fn properties(spec: &Specification, class: &Class) -> TokenStream {
    let fields = Typed::all(spec, &class.properties);
    let module = format_ident!("{}", names::module(&class.name));
    let undefined = wire::flags(0xffff >> fields.len());
    let values = fields.iter().enumerate().map(|(place, field)| {
        let (ident, flag) = (&field.ident, wire::flag(place));
        let parser = match field.is_table() {
            true => quote!(RawTable::parse),
            false => parser(class, field),
        };
        quote! {
            if flags & #flag != 0 {
                let (rest, value) = #parser(input)?;
                (input, self.#ident) = (rest, Some(value));
            }
        }
    });
    quote! {
        impl<'a> #module::Properties<'a> {
            /// Decodes the properties of a content header, which start with the flags. Tables are not checked, except
            /// for their length.
            ///
            /// # Errors
            /// A flag belongs to no property, a field is incomplete, or bytes follow the last field.
            pub fn decode(input: &'a [u8]) -> Result<Self, DecodeError> {
                let mut properties = Self::EMPTY;
                finish(input, properties.parse(input)).map(|()| properties)
            }

            /// Parses into empty properties. They are large, and returning them would copy them in every caller.
            #[inline]
            pub(crate) fn parse(&mut self, input: &'a [u8]) -> Parsed<'a, ()> {
                let defined = |flags: u16| match flags & #undefined {
                    0 => Ok(flags),
                    undefined => Err(DecodeErrorKind::PropertyFlags(undefined)),
                };
                let (rest, flags) = map_res(primitive::be_u16, defined).parse(input)?;
                self.parse_values(flags, rest)
            }

            /// Sets the properties that these flags announce. nom's `cond` would also write the absent ones,
            /// which makes a content header dearer by at least a fifth.
            #[inline]
            pub(crate) fn parse_values(&mut self, flags: u16, mut input: &'a [u8]) -> Parsed<'a, ()> {
                #(#values)*
                Ok((input, ()))
            }
        }
    }
}
