//! The public items that procedural macros declare, written out so that they compare equal to explicit ones.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::punctuated::Punctuated;
use syn::{Attribute, Field, FnArg, Generics, Ident, Item, ItemFn, Path, Token, parse_quote};

pub(crate) fn items(item: &Item) -> Vec<Item> {
    match item {
        Item::Struct(item) => derives(&item.attrs, &item.ident, &item.generics, item.fields.iter()),
        Item::Enum(item) => {
            derives(&item.attrs, &item.ident, &item.generics, item.variants.iter().flat_map(|variant| &variant.fields))
        }
        Item::Fn(function) if has(&function.attrs, "component") => vec![props(function)],
        _ => Vec::new(),
    }
}

pub(crate) fn has(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name))
}

fn derives<'a>(
    attributes: &[Attribute],
    name: &Ident,
    generics: &Generics,
    fields: impl Iterator<Item = &'a Field>,
) -> Vec<Item> {
    let lists = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    let derived = lists.flat_map(|list| list.parse_args_with(Punctuated::<Path, Token![,]>::parse_terminated));
    let sources = fields.filter(|field| has(&field.attrs, "from")).map(|field| &field.ty);
    let traits = derived.flatten().flat_map(|derive| traits_of(&derive)).map(|path| (path, true));
    let implement = |(path, is_bounded): (TokenStream, bool)| {
        let mut generics = generics.clone();
        if is_bounded {
            generics.type_params_mut().for_each(|parameter| parameter.bounds.push(parse_quote!(#path)));
        }
        let (parameters, arguments, clause) = generics.split_for_impl();
        parse_quote!(impl #parameters #path for #name #arguments #clause {})
    };
    traits.chain(sources.map(|source| (quote!(From<#source>), false))).map(implement).collect()
}

fn traits_of(derive: &Path) -> Vec<TokenStream> {
    match derive.segments.last().map(|last| last.ident.to_string()).as_deref() {
        Some("Debug") => vec![quote!(::std::fmt::Debug)],
        Some("Hash") => vec![quote!(::std::hash::Hash)],
        Some("Error") => vec![quote!(::std::error::Error), quote!(::std::fmt::Display)],
        _ => vec![derive.to_token_stream()],
    }
}

/// Returns the struct in which callers pass a Leptos component's parameters by name.
fn props(component: &ItemFn) -> Item {
    let visibility = &component.vis;
    let name = format_ident!("{}Props", component.sig.ident);
    let generics = &component.sig.generics;
    let fields = component.sig.inputs.iter().filter_map(|input| {
        let FnArg::Typed(input) = input else { return None };
        let syn::Pat::Ident(binding) = &*input.pat else { return None };
        let name = &binding.ident;
        let ty = &input.ty;
        Some(quote!(pub #name: #ty))
    });
    let docs = component.attrs.iter().filter(|attribute| attribute.path().is_ident("doc"));
    parse_quote!(#(#docs)* #visibility struct #name #generics { #(#fields),* })
}
