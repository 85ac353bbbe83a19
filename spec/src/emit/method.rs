//! `mod.rs`: the enum of all methods, the requests with their replies, and the method ids.

use proc_macro2::{Ident, Literal, TokenStream};
use quote::{format_ident, quote};

use crate::model::{Class, Layer, Method, Specification};

use super::wire::Typed;
use super::{doc, names};

pub(super) fn module_doc(spec: &Specification, layer: &Layer) -> String {
    let protocol = &spec.protocol;
    format!(
        "The methods of {} {}-{}-{} and of {}.",
        protocol.name, protocol.major, protocol.minor, protocol.revision, layer.name
    )
}

pub(super) fn items(spec: &Specification) -> Vec<TokenStream> {
    let mut items = Vec::new();
    let mut modules: Vec<_> = spec
        .classes
        .iter()
        .map(|class| names::module(&class.name))
        .collect();
    modules.extend(["constants", "display", "grammar"].map(str::to_owned));
    modules.sort_unstable();
    for module in modules {
        let visibility = match module.as_str() {
            "constants" => quote!(),
            "display" | "grammar" => quote!(pub(crate)),
            _ => quote!(pub),
        };
        let module = format_ident!("{module}");
        items.push(quote!(#visibility mod #module;));
    }
    items.push(quote!(
        use bytes::BufMut;
    ));
    items.push(quote!(
        use crate::{Direction, EncodeError, MethodFields, MethodId};
    ));
    let entries = entries(spec);
    items.extend(method_enum(&entries));
    items.extend(requests(&entries));
    items.push(ids(&entries));
    items
}

/// What the generated code needs of one method.
struct Entry<'a> {
    class: &'a Class,
    method: &'a Method,
    borrows: bool,
    /// The variant of `Method`.
    variant: Ident,
    /// The payload, as `basic::Publish`.
    path: TokenStream,
    /// The constant of `MethodId`.
    id: Ident,
}

fn entries(spec: &Specification) -> Vec<Entry<'_>> {
    let mut entries = Vec::new();
    for class in &spec.classes {
        for method in &class.methods {
            let fields = Typed::all(spec, &method.fields);
            entries.push(Entry {
                class,
                method,
                borrows: fields.iter().any(Typed::borrows),
                variant: variant(class, &method.name),
                path: path(class, &method.name),
                id: id(class, &method.name),
            });
        }
    }
    entries
}

pub(super) fn variant(class: &Class, method: &str) -> Ident {
    format_ident!("{}{}", names::pascal(&class.name), names::pascal(method))
}

pub(super) fn path(class: &Class, method: &str) -> TokenStream {
    let (module, name) = (
        format_ident!("{}", names::module(&class.name)),
        format_ident!("{}", names::pascal(method)),
    );
    quote!(#module::#name)
}

pub(super) fn id(class: &Class, method: &str) -> Ident {
    format_ident!(
        "{}_{}",
        names::constant(&class.name),
        names::constant(method)
    )
}

fn method_enum(entries: &[Entry<'_>]) -> Vec<TokenStream> {
    let variants: Vec<_> = entries.iter().map(|entry| &entry.variant).collect();
    let payloads: Vec<_> = entries
        .iter()
        .map(|Entry { path, borrows, .. }| match borrows {
            true => quote!(#path<'a>),
            false => path.clone(),
        })
        .collect();
    let ids: Vec<_> = entries.iter().map(|entry| &entry.id).collect();

    let declared = entries.iter().zip(&payloads).map(|(entry, payload)| {
        let variant = &entry.variant;
        let docs = doc::attributes(&format!("`{}.{}`", entry.class.name, entry.method.name), 4);
        quote!(#docs #variant(#payload),)
    });
    let structure = quote! {
        /// Any method.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
        pub enum Method<'a> {
            #(#declared)*
        }
    };

    let owned = entries.iter().map(
        |Entry {
             variant, borrows, ..
         }| match borrows {
            true => quote!(Self::#variant(it) => Method::#variant(it.into_owned()),),
            false => quote!(Self::#variant(it) => Method::#variant(it),),
        },
    );
    let with_no_wait = entries.iter().filter_map(
        |Entry {
             method, variant, ..
         }| {
            let no_wait = method.fields.iter().any(|field| field.name == "no-wait");
            no_wait.then_some(variant)
        },
    );
    let implementation = quote! {
        impl Method<'_> {
            /// The method's id.
            #[must_use]
            pub const fn id(&self) -> MethodId {
                match self {
                    #(Self::#variants(_) => MethodId::#ids,)*
                }
            }

            /// Whether this is a synchronous method, but its sender expects no answer.
            #[must_use]
            pub const fn no_wait(&self) -> bool {
                match self {
                    #(Self::#with_no_wait(it) => it.no_wait,)*
                    _ => false,
                }
            }

            /// The length of the frame's payload in bytes: the id and the fields.
            #[must_use]
            pub fn payload_len(&self) -> usize {
                4 + match self {
                    #(Self::#variants(it) => it.fields_len(),)*
                }
            }

            /// Writes the frame's payload: the id and the fields. Panics if a buffer of fixed size is too small, like
            /// all writes to a [`BufMut`]. To write a whole frame, use [`encode_frame`](Self::encode_frame).
            ///
            /// # Errors
            /// A long string or table has more than `u32::MAX` bytes. What comes before it has been written.
            pub fn encode(&self, buf: &mut impl BufMut) -> Result<(), EncodeError> {
                let id = self.id();
                buf.put_u16(id.class);
                buf.put_u16(id.method);
                match self {
                    #(Self::#variants(it) => it.encode_fields(buf),)*
                }
            }

            /// Copies the bytes that the method borrows.
            #[must_use]
            pub fn into_owned(self) -> Method<'static> {
                match self {
                    #(#owned)*
                }
            }
        }
    };

    let mut items = vec![structure, implementation];
    items.extend(entries.iter().zip(payloads).map(
        |(
            Entry {
                variant, borrows, ..
            },
            payload,
        )| {
            let (generics, lifetime) = match borrows {
                true => (Some(quote!(<'a>)), quote!('a)),
                false => (None, quote!('_)),
            };
            quote! {
                impl #generics From<#payload> for Method<#lifetime> {
                    fn from(method: #payload) -> Self {
                        Self::#variant(method)
                    }
                }

                /// Fails for any other method, and returns it.
                impl<'a> TryFrom<Method<'a>> for #payload {
                    type Error = Method<'a>;

                    fn try_from(method: Method<'a>) -> Result<Self, Method<'a>> {
                        match method {
                            Method::#variant(method) => Ok(method),
                            other => Err(other),
                        }
                    }
                }
            }
        },
    ));
    items
}

/// The trait of the methods that have one reply, and its implementations.
fn requests(entries: &[Entry<'_>]) -> Vec<TokenStream> {
    let definition = quote! {
        /// A synchronous method with exactly one possible reply. basic.get has two, and is not a `Request`.
        ///
        /// ```
        /// use amqp_codec::{Method, Request, queue};
        ///
        /// fn reply<M: Request>(_: &M, method: Method<'static>) -> Option<M::Reply> {
        ///     method.try_into().ok()
        /// }
        ///
        /// let ok = queue::DeclareOk { message_count: 3, ..Default::default() };
        /// let reply = reply(&queue::Declare::default(), ok.into());
        /// assert_eq!(reply.map(|ok| ok.message_count), Some(3));
        /// ```
        pub trait Request: MethodFields {
            /// The reply.
            type Reply: MethodFields + TryFrom<Method<'static>>;
        }
    };
    let mut items = vec![definition];
    for request in entries {
        let [name] = request.method.replies.as_slice() else {
            continue;
        };
        let answers = |it: &&Entry<'_>| it.class.id == request.class.id && it.method.name == *name;
        if let Some(reply) = entries.iter().find(answers) {
            let elided = request.borrows.then(|| quote!(<'_>));
            let owned = reply.borrows.then(|| quote!(<'static>));
            let (request, reply) = (&request.path, &reply.path);
            items.push(quote! {
                impl Request for #request #elided {
                    type Reply = #reply #owned;
                }
            });
        }
    }
    items
}

fn ids(entries: &[Entry<'_>]) -> TokenStream {
    let all = entries.iter().map(|entry| &entry.id);
    let constants = entries.iter().map(
        |Entry {
             class, method, id, ..
         }| {
            let docs = doc::attributes(&format!("`{}.{}`", class.name, method.name), 4);
            let (class, method) = (
                Literal::u16_unsuffixed(class.id),
                Literal::u16_unsuffixed(method.id),
            );
            quote!(#docs pub const #id: Self = Self { class: #class, method: #method };)
        },
    );
    let named = entries.iter().map(
        |Entry {
             class, method, id, ..
         }| {
            let name = format!("{}.{}", class.name, method.name);
            quote!(Self::#id => Some(#name),)
        },
    );
    let such = |test: &dyn Fn(&Method) -> bool| {
        let ids = entries
            .iter()
            .filter(|entry| test(entry.method))
            .map(|entry| &entry.id);
        quote!(#(Self::#ids)|*)
    };
    let (to_server, to_client, both) = (
        such(&|method| method.to_client.is_none()),
        such(&|method| method.to_server.is_none()),
        such(&|method| method.to_server.is_some() && method.to_client.is_some()),
    );
    let (synchronous, content) = (
        such(&|method| method.synchronous),
        such(&|method| method.content),
    );
    let replies = entries
        .iter()
        .filter(|entry| !entry.method.replies.is_empty())
        .map(|entry| {
            let replies = entry
                .method
                .replies
                .iter()
                .map(|reply| id(entry.class, reply));
            let id = &entry.id;
            quote!(Self::#id => &[#(Self::#replies),*],)
        });
    quote! {
        impl MethodId {
            #(#constants)*
            /// All known methods.
            pub const ALL: &'static [Self] = &[#(Self::#all),*];

            /// The name in the specification, such as `basic.publish`.
            #[must_use]
            pub const fn name(self) -> Option<&'static str> {
                match self {
                    #(#named)*
                    _ => None,
                }
            }

            /// The side that may send the method. `None` for an unknown method.
            #[must_use]
            pub const fn direction(self) -> Option<Direction> {
                match self {
                    #to_server => Some(Direction::ToServer),
                    #to_client => Some(Direction::ToClient),
                    #both => Some(Direction::Both),
                    _ => None,
                }
            }

            /// Whether the method is a synchronous request, or the answer to one. False for an unknown method.
            #[must_use]
            pub const fn is_synchronous(self) -> bool {
                matches!(self, #synchronous)
            }

            /// The possible answers. Empty for a method without an answer, and for an unknown method.
            #[must_use]
            pub const fn replies(self) -> &'static [Self] {
                match self {
                    #(#replies)*
                    _ => &[],
                }
            }

            /// Whether a content header and a body follow the method.
            #[must_use]
            pub const fn carries_content(self) -> bool {
                matches!(self, #content)
            }
        }
    }
}
