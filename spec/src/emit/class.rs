//! The file of one class: a struct for each method, and the properties of the class.

use std::collections::BTreeSet;

use proc_macro2::{Literal, TokenStream};
use quote::{format_ident, quote};

use crate::model::{Class, DefaultValue, Layer, Method, Specification};

use super::wire::{self, Typed};
use super::{doc, names};

pub(super) fn items(spec: &Specification, layer: &Layer, class: &Class) -> Vec<TokenStream> {
    let mut items = imports(spec, class);
    for method in &class.methods {
        let fields = Typed::all(spec, &method.fields);
        items.extend(method_items(spec, layer, class, method, &fields));
    }
    if !class.properties.is_empty() {
        items.extend(properties(spec, layer, class));
    }
    items
}

fn imports(spec: &Specification, class: &Class) -> Vec<TokenStream> {
    let mut types = BTreeSet::from(["EncodeError", "MethodFields", "MethodId"].map(str::to_owned));
    let mut secret = false;
    for method in &class.methods {
        types.extend(wire::uses(&Typed::all(spec, &method.fields), false));
        secret |= method.fields.iter().any(|field| field.secret);
    }
    let properties = Typed::all(spec, &class.properties);
    types.extend(wire::uses(&properties, true));
    if properties.iter().any(Typed::is_table) {
        types.extend(["DecodeError", "Limits", "Table"].map(str::to_owned));
    }
    let types = types.into_iter().map(|name| format_ident!("{name}"));
    let mut items = Vec::new();
    if secret {
        items.push(quote!(
            use core::fmt;
        ));
    }
    items.push(quote!(
        use bytes::BufMut;
    ));
    items.push(quote!(use crate::{#(#types),*};));
    items
}

fn method_items(
    spec: &Specification,
    layer: &Layer,
    class: &Class,
    method: &Method,
    fields: &[Typed<'_>],
) -> Vec<TokenStream> {
    let path = format!("{}.{}", class.name, method.name);
    let name = names::pascal(&method.name);
    let ident = format_ident!("{name}");
    let id = format_ident!(
        "{}_{}",
        names::constant(&class.name),
        names::constant(&method.name)
    );
    let borrows = fields.iter().any(Typed::borrows);
    let secret = fields.iter().any(|field| field.field.secret);
    let has_defaults = fields.iter().any(|field| field.field.default.is_some());

    let docs = doc::attributes(&doc::method(class, layer, method), 0);
    let copy = (!borrows).then(|| quote!(Copy,));
    let debug = (!secret).then(|| quote!(Debug,));
    let default = (!has_defaults).then(|| quote!(, Default));
    let generics = borrows.then(|| quote!(<'a>));
    let elided = borrows.then(|| quote!(<'_>));
    let declared = fields.iter().map(|field| {
        let docs = doc::attributes(&doc::field(spec, layer, &path, field.field), 4);
        let (ident, kind) = (&field.ident, field.rust_type(false));
        quote!(#docs pub #ident: #kind,)
    });
    let undefined = wire::undefined_mask(fields).map(|mask| {
        let docs = doc::attributes(
            "The unused bits of the octet of flags, as received. Normally 0.",
            4,
        );
        // The other bits belong to the fields.
        let arbitrary = quote!(#[cfg_attr(feature = "arbitrary", arbitrary(with = crate::arbitrary::bits::<#mask>))]);
        quote!(#docs #arbitrary pub undefined_bits: u8,)
    });
    let structure = quote! {
        #docs
        #[derive(#debug Clone, #copy PartialEq, Eq #default)]
        #[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
        pub struct #ident #generics {
            #(#declared)*
            #undefined
        }
    };

    let into_owned = borrows.then(|| {
        let owned = wire::owned(&name, fields);
        quote! {
            impl #ident<'_> {
                /// Copies the bytes that the method borrows.
                #[must_use]
                pub fn into_owned(self) -> #ident<'static> {
                    #owned
                }
            }
        }
    });

    let len = wire::len(fields);
    let encode = wire::encode(fields);
    let method_fields = quote! {
        impl MethodFields for #ident #elided {
            const ID: MethodId = MethodId::#id;

            #[inline]
            fn fields_len(&self) -> usize {
                #len
            }

            #[inline]
            fn encode_with_prefix<B: BufMut>(
                &self,
                buf: &mut B,
                write_prefix: impl FnOnce(usize, &mut B) -> Result<(), EncodeError>,
            ) -> Result<(), EncodeError> {
                #encode
                Ok(())
            }
        }
    };

    let mut items = vec![structure];
    if secret {
        items.push(guarded_debug(&name, fields));
    }
    if has_defaults {
        items.push(default_values(&quote!(#ident #elided), fields));
    }
    items.extend(into_owned);
    items.push(method_fields);
    items
}

/// A `Default` with the values that the specification gives.
fn default_values(method: &TokenStream, fields: &[Typed<'_>]) -> TokenStream {
    let values = fields.iter().map(|field| {
        let (ident, kind) = (&field.ident, field.rust_type(false).into_iter().next());
        match &field.field.default {
            Some(DefaultValue::Number(number)) => {
                let number = Literal::u64_unsuffixed(*number);
                quote!(#ident: #number,)
            }
            Some(DefaultValue::Text(text)) => quote!(#ident: #kind::from_static(#text),),
            None => quote!(#ident: Default::default(),),
        }
    });
    let undefined = wire::undefined_mask(fields).map(|_| quote!(undefined_bits: 0,));
    quote! {
        impl Default for #method {
            fn default() -> Self {
                Self { #(#values)* #undefined }
            }
        }
    }
}

/// A `Debug` that does not show secrets.
fn guarded_debug(name: &str, fields: &[Typed<'_>]) -> TokenStream {
    let ident = format_ident!("{name}");
    let shown = fields.iter().map(|field| {
        let (ident, name) = (&field.ident, field.ident.to_string());
        match field.field.secret {
            true => quote!(.field(#name, &format_args!("<{} bytes>", self.#ident.len()))),
            false => quote!(.field(#name, &self.#ident)),
        }
    });
    let undefined = wire::undefined_mask(fields)
        .map(|_| quote!(.field("undefined_bits", &self.undefined_bits)));
    quote! {
        /// Shows the lengths of secrets instead of the secrets.
        impl fmt::Debug for #ident<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(#name) #(#shown)* #undefined .finish()
            }
        }
    }
}

fn properties(spec: &Specification, layer: &Layer, class: &Class) -> Vec<TokenStream> {
    let fields = Typed::all(spec, &class.properties);
    let idents: Vec<_> = fields.iter().map(|field| &field.ident).collect();

    let docs = doc::attributes(
        &format!(
            "The properties of a message, from a content header of class `{}`.",
            class.name
        ),
        0,
    );
    let declared = fields.iter().map(|field| {
        let docs = doc::attributes(&doc::field(spec, layer, &class.name, field.field), 4);
        let (ident, kind) = (&field.ident, field.rust_type(true));
        quote!(#docs pub #ident: Option<#kind>,)
    });
    let structure = quote! {
        #docs
        #[derive(Debug, Clone, PartialEq, Eq, Default)]
        #[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
        pub struct Properties<'a> {
            #(#declared)*
        }
    };

    let set_flags = fields.iter().enumerate().map(|(place, field)| {
        let (ident, flag) = (&field.ident, wire::flag(place));
        quote!(if self.#ident.is_some() { flags |= #flag; })
    });
    let lens = fields.iter().map(|field| {
        let ident = &field.ident;
        match field.fixed_len().map(Literal::usize_unsuffixed) {
            Some(len) => quote!(if self.#ident.is_some() { len += #len; }),
            None => quote!(if let Some(value) = &self.#ident { len += value.encoded_len(); }),
        }
    });
    let puts = fields.iter().map(|field| {
        let (ident, put) = (&field.ident, field.put(&quote!(value)));
        match field.borrows() {
            true => quote!(if let Some(value) = &self.#ident { #put }),
            false => quote!(if let Some(value) = self.#ident { #put }),
        }
    });
    let owned = fields.iter().map(|field| {
        let (ident, kind) = (&field.ident, field.rust_type(true));
        match field.borrows() {
            true => {
                let kind = kind.into_iter().next();
                quote!(#ident: self.#ident.map(#kind::into_owned),)
            }
            false => quote!(#ident: self.#ident,),
        }
    });
    let tables = fields.iter().filter(|field| field.is_table()).map(|field| {
        let ident = &field.ident;
        let docs = doc::attributes(
            &format!(
                "Checks and returns the table of `{ident}`, if there is one.\n\n# Errors\nThe table is malformed or \
                 exceeds a limit. The offset counts from its first entry."
            ),
            4,
        );
        quote! {
            #docs
            pub fn #ident(&self, limits: &Limits) -> Result<Option<Table<'_>>, DecodeError> {
                self.#ident.as_ref().map(|table| table.decode(limits)).transpose()
            }
        }
    });
    let implementation = quote! {
        impl Properties<'_> {
            /// No properties.
            pub const EMPTY: Properties<'static> = Properties { #(#idents: None,)* };

            /// Whether there are no properties.
            #[must_use]
            pub fn is_empty(&self) -> bool {
                self.flags() == 0
            }

            /// A bit for each property that is there, as on the wire.
            pub(crate) fn flags(&self) -> u16 {
                let mut flags = 0;
                #(#set_flags)*
                flags
            }

            /// The length of the encoded properties in bytes, including the flags.
            #[must_use]
            #[inline]
            pub fn encoded_len(&self) -> usize {
                let mut len = 2;
                #(#lens)*
                len
            }

            /// Writes the flags and the fields. Panics if a buffer of fixed size is too small, like all writes to a
            /// [`BufMut`].
            ///
            /// # Errors
            /// A table has more than `u32::MAX` bytes. What comes before it has been written.
            pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
                buf.put_u16(self.flags());
                #(#puts)*
                Ok(())
            }

            /// Copies the bytes that the properties borrow.
            #[must_use]
            pub fn into_owned(self) -> Properties<'static> {
                Properties { #(#owned)* }
            }

            #(#tables)*
        }
    };
    vec![structure, implementation]
}
