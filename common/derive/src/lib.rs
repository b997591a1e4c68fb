//! Derives `Deserialize` for the stored types of `rowen-state`. It never reads a field by its name.
//!
//! serde's own macro generates a visitor for maps and for field names, and a separate visitor for each variant. bincode
//! calls none of that code, but it was the largest cost of compiling the crate. This macro only lists the fields, and
//! `state/src/model/positional.rs` has the visitors that all types share.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Attribute, Data, DataEnum, DeriveInput, Error, Fields, Ident, LitStr, Result};

/// Implements `serde::Deserialize` for formats that store fields by position.
///
/// It accepts `#[serde(rename = "…")]`, and `#[serde(rename_all = "snake_case")]` on an enum. Use serde's macro for a
/// type that has other attributes or generic parameters, or that is read from JSON.
#[proc_macro_derive(Deserialize, attributes(serde))]
pub fn deserialize(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    expand(&input).unwrap_or_else(Error::into_compile_error).into()
}

fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let ident = &input.ident;
    let naming = Naming::of(&input.attrs)?;
    let name = naming.rename.unwrap_or_else(|| ident.to_string());
    let (body, impls) = match &input.data {
        Data::Struct(data) if !naming.is_snake_case => of_struct(ident, &name, &data.fields)?,
        Data::Enum(data) => of_enum(ident, &name, data, naming.is_snake_case)?,
        _ => return Err(unsupported(ident)),
    };
    Ok(quote! {
        const _: () = {
            use crate::model::positional as p;

            #[automatically_derived]
            impl<'de> serde::Deserialize<'de> for #ident {
                fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    #body
                }
            }

            #impls
        };
    })
}

/// Returns the body of `deserialize`, and the implementations that it needs.
fn of_struct(ident: &Ident, name: &str, fields: &Fields) -> Result<(TokenStream, TokenStream)> {
    let names = field_names(fields)?;
    match fields {
        Fields::Named(_) => {
            let value = construct(&quote!(#ident), fields);
            let body = quote!(from.deserialize_struct(#name, &[#(#names),*], p::Fields::of(0)));
            Ok((body, impl_from_fields(ident, &quote!(_), &quote!(Ok(#value)))))
        }
        Fields::Unnamed(_) if fields.len() == 1 => {
            let body = quote!(from.deserialize_newtype_struct(#name, p::Newtype(#ident)));
            Ok((body, TokenStream::new()))
        }
        _ => Err(unsupported(ident)),
    }
}

/// Returns the body of `deserialize`, and the implementations that it needs.
fn of_enum(
    ident: &Ident,
    name: &str,
    data: &DataEnum,
    is_snake_case: bool,
) -> Result<(TokenStream, TokenStream)> {
    let (mut names, mut reads, mut constructs) = (Vec::new(), Vec::new(), Vec::new());
    for (index, variant) in data.variants.iter().enumerate() {
        let (own, fields) = (&variant.ident, &variant.fields);
        let naming = Naming::of(&variant.attrs)?;
        if naming.is_snake_case {
            return Err(unsupported(own));
        }
        let default = if is_snake_case { snake_case(own) } else { own.to_string() };
        names.push(naming.rename.unwrap_or(default));
        let path = quote!(#ident::#own);
        let (field_names, count) = (field_names(fields)?, fields.len());
        let read = match fields {
            Fields::Unit => quote!(p::unit(from, #path)),
            Fields::Unnamed(_) if count == 1 => {
                quote!(match from.newtype_variant() { Ok(v) => Ok(#path(v)), Err(e) => Err(e) })
            }
            Fields::Unnamed(_) => quote!(from.tuple_variant(#count, p::Fields::of(#index))),
            Fields::Named(_) => {
                quote!(from.struct_variant(&[#(#field_names),*], p::Fields::of(#index)))
            }
        };
        reads.push(quote!(#index => #read,));
        if matches!(fields, Fields::Named(_)) || count > 1 {
            let value = construct(&path, fields);
            constructs.push(quote!(#index => Ok(#value),));
        }
    }
    let from_fields = (!constructs.is_empty()).then(|| {
        let body = quote!(match variant { #(#constructs)* _ => p::no_such_variant() });
        impl_from_fields(ident, &quote!(variant), &body)
    });
    let impls = quote! {
        #[automatically_derived]
        impl p::FromVariant for #ident {
            const NAMES: &'static [&'static str] = &[#(#names),*];

            fn read<'de, A: serde::de::VariantAccess<'de>>(variant: usize, from: A) -> Result<Self, A::Error> {
                match variant { #(#reads)* _ => p::no_such_variant() }
            }
        }

        #from_fields
    };
    let names = quote!(<Self as p::FromVariant>::NAMES);
    Ok((quote!(from.deserialize_enum(#name, #names, p::Variants::NEW)), impls))
}

fn impl_from_fields(ident: &Ident, variant: &TokenStream, body: &TokenStream) -> TokenStream {
    quote! {
        #[automatically_derived]
        impl p::FromFields for #ident {
            fn read<'de, A: serde::de::SeqAccess<'de>>(#variant: usize, from: &mut A) -> Result<Self, A::Error> {
                #body
            }
        }
    }
}

/// An expression that reads the fields in their order. `?` would instantiate two more functions for each type.
fn construct(path: &TokenStream, fields: &Fields) -> TokenStream {
    let members = fields.members();
    quote!(#path { #(#members: match p::field(from) { Ok(v) => v, Err(e) => return Err(e) }),* })
}

/// The stored names of named fields. Only the check of the schemas reads them.
fn field_names(fields: &Fields) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for field in fields {
        let rename = Naming::of(&field.attrs)?.rename;
        names.extend(rename.or_else(|| field.ident.as_ref().map(ToString::to_string)));
    }
    Ok(names)
}

/// The `serde` attributes of one item.
#[derive(Default)]
struct Naming {
    rename: Option<String>,
    is_snake_case: bool,
}

impl Naming {
    fn of(attributes: &[Attribute]) -> Result<Naming> {
        let mut naming = Naming::default();
        for attribute in attributes.iter().filter(|one| one.path().is_ident("serde")) {
            attribute.parse_nested_meta(|meta| {
                let value = meta.value().and_then(|value| value.parse::<LitStr>());
                match value.ok().map(|value| value.value()) {
                    Some(name) if meta.path.is_ident("rename") => naming.rename = Some(name),
                    Some(case) if meta.path.is_ident("rename_all") && case == "snake_case" => {
                        naming.is_snake_case = true;
                    }
                    _ => return Err(unsupported(&meta.path)),
                }
                Ok(())
            })?;
        }
        Ok(naming)
    }
}

fn snake_case(ident: &Ident) -> String {
    let mut name = String::new();
    for letter in ident.to_string().chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

fn unsupported(tokens: impl quote::ToTokens) -> Error {
    Error::new_spanned(
        tokens,
        "rowen_derive does not support this; derive `serde::Deserialize` instead",
    )
}
