//! `display.rs`: which fields of methods and properties a log line shows.

use proc_macro2::TokenStream;
use quote::quote;

use crate::model::{Class, Method, Specification};

use super::method::variant;
use super::wire::{self, Typed};

pub(super) const ABOUT: &str = "The fields of methods and properties in a log line.";

pub(super) fn items(spec: &Specification) -> Vec<TokenStream> {
    let arms = spec.classes.iter().flat_map(|class| {
        let methods = class.methods.iter();
        methods.map(move |method| arm(spec, class, method))
    });
    let properties = spec.classes.iter().flat_map(|class| {
        Typed::all(spec, &class.properties)
            .into_iter()
            .map(|field| {
                let (ident, name) = (&field.ident, field.ident.to_string());
                match field.is_table() {
                    true => quote!(if let Some(table) = &it.#ident { keys(f, #name, table)?; }),
                    false => quote!(if let Some(value) = &it.#ident { field(f, #name, value)?; }),
                }
            })
    });
    vec![
        quote!(
            use core::fmt;
        ),
        quote!(
            use crate::log_field::{field, if_set, keys, secret};
        ),
        quote!(
            use crate::{Method, basic::Properties};
        ),
        quote! {
            pub(crate) fn method_fields(f: &mut fmt::Formatter<'_>, method: &Method<'_>) -> fmt::Result {
                match method {
                    #(#arms)*
                }
                Ok(())
            }
        },
        quote! {
            pub(crate) fn properties(f: &mut fmt::Formatter<'_>, it: &Properties<'_>) -> fmt::Result {
                #(#properties)*
                Ok(())
            }
        },
    ]
}

fn arm(spec: &Specification, class: &Class, method: &Method) -> TokenStream {
    let variant = variant(class, &method.name);
    let fields = Typed::all(spec, &method.fields);
    if fields.is_empty() {
        return quote!(Method::#variant(_) => {});
    }
    let shown = fields.iter().map(|field| {
        let (ident, name) = (&field.ident, field.ident.to_string());
        if field.field.secret {
            quote!(secret(f, #name)?;)
        } else if field.field.reserved || field.is_bit() {
            quote!(if_set(f, #name, &it.#ident)?;)
        } else if name == "reply_code" {
            quote!(field(f, #name, &it.#ident.0)?;)
        } else {
            quote!(field(f, #name, &it.#ident)?;)
        }
    });
    let undefined = wire::undefined_mask(&fields)
        .map(|_| quote!(if_set(f, "undefined_bits", &it.undefined_bits)?;));
    let binding = match fields.iter().all(|field| field.field.secret) {
        true => quote!(_),
        false => quote!(it),
    };
    quote!(Method::#variant(#binding) => { #(#shown)* #undefined })
}
