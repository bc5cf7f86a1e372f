//! Expands `macro_rules!` calls, without hygiene or backtracking.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::ext::IdentExt;
use syn::parse::discouraged::Speculative;
use syn::parse::{Parse, ParseStream, Parser};

/// An element of a rule's pattern or body.
enum Piece {
    Token(TokenTree),
    Group(Delimiter, Vec<Self>),
    /// The name and, in a pattern, the fragment specifier.
    Variable(String, String),
    /// The repeated pieces and their separator.
    Repeat(Vec<Self>, TokenStream),
}

/// The tokens that each variable matched, keyed by its name and its index in each enclosing repetition.
type Bindings = BTreeMap<(String, Vec<usize>), TokenStream>;

pub(crate) fn expand(rules: &TokenStream, call: &TokenStream) -> syn::Result<syn::File> {
    let mut groups = rules.clone().into_iter().filter_map(|token| match token {
        TokenTree::Group(group) => Some(group.stream()),
        _ => None,
    });
    while let Some((pattern, body)) = groups.next().zip(groups.next()) {
        let pattern = pieces(pattern, true);
        let mut bindings = Bindings::new();
        if (|input: ParseStream<'_>| bind(&pattern, input, &[], &mut bindings)).parse2(call.clone()).is_ok() {
            let output = substitute(&pieces(body, false), &[], &bindings);
            return syn::parse2(output.ok_or_else(|| syn::Error::new_spanned(call, "a macro variable is unbound"))?);
        }
    }
    Err(syn::Error::new_spanned(call, "no rule matches a macro call"))
}

fn pieces(tokens: TokenStream, is_pattern: bool) -> Vec<Piece> {
    let mut tokens = tokens.into_iter();
    let mut result = Vec::new();
    while let Some(token) = tokens.next() {
        result.push(match token {
            TokenTree::Group(group) => Piece::Group(group.delimiter(), pieces(group.stream(), is_pattern)),
            TokenTree::Punct(sign) if sign.as_char() == '$' => match tokens.next() {
                Some(TokenTree::Group(group)) => {
                    let separator = tokens.by_ref().take_while(|token| !["*", "+", "?"].contains(&&*token.to_string()));
                    Piece::Repeat(pieces(group.stream(), is_pattern), separator.collect())
                }
                Some(name) if name.to_string() == "crate" => Piece::Token(name),
                Some(name) => {
                    let fragment = if is_pattern { tokens.nth(1) } else { None };
                    Piece::Variable(name.to_string(), fragment.to_token_stream().to_string())
                }
                None => break,
            },
            token => Piece::Token(token),
        });
    }
    result
}

fn bind(pattern: &[Piece], input: ParseStream<'_>, at: &[usize], bindings: &mut Bindings) -> syn::Result<()> {
    for piece in pattern {
        match piece {
            Piece::Variable(name, kind) => drop(bindings.insert((name.clone(), at.to_vec()), fragment(kind, input)?)),
            Piece::Token(token) if input.parse::<TokenTree>()?.to_string() == token.to_string() => {}
            Piece::Token(_) => return Err(input.error("unexpected token")),
            Piece::Group(delimiter, inner) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    (|input: ParseStream<'_>| bind(inner, input, at, bindings)).parse2(group.stream())?;
                }
                _ => return Err(input.error("expected a group")),
            },
            Piece::Repeat(inner, separator) => {
                let separator = pieces(separator.clone(), true);
                for index in 0.. {
                    let ahead = input.fork();
                    let mut found = Bindings::new();
                    let is_separated = index == 0 || bind(&separator, &ahead, at, &mut found).is_ok();
                    let is_match = is_separated && bind(inner, &ahead, &[at, &[index]].concat(), &mut found).is_ok();
                    if !is_match || ahead.cursor() == input.cursor() {
                        break;
                    }
                    input.advance_to(&ahead);
                    bindings.append(&mut found);
                }
            }
        }
    }
    Ok(())
}

fn fragment(kind: &str, input: ParseStream<'_>) -> syn::Result<TokenStream> {
    fn tokens<T: Parse + ToTokens>(input: ParseStream<'_>) -> syn::Result<TokenStream> {
        input.parse::<T>().map(T::into_token_stream)
    }
    match kind {
        "expr" => tokens::<syn::Expr>(input).map(|expression| quote!((#expression))),
        "ident" => syn::Ident::parse_any(input).map(ToTokens::into_token_stream),
        "item" => tokens::<syn::Item>(input),
        "lifetime" => tokens::<syn::Lifetime>(input),
        "literal" => tokens::<syn::Lit>(input),
        "meta" => tokens::<syn::Meta>(input),
        "pat" => syn::Pat::parse_multi(input).map(ToTokens::into_token_stream),
        "path" | "ty" => tokens::<syn::Type>(input),
        "vis" => tokens::<syn::Visibility>(input),
        _ => tokens::<TokenTree>(input),
    }
}

/// Returns `None` if a variable has no value in the round `at`.
fn substitute(body: &[Piece], at: &[usize], bindings: &Bindings) -> Option<TokenStream> {
    let output = body.iter().map(|piece| match piece {
        Piece::Token(token) => Some(token.to_token_stream()),
        Piece::Group(delimiter, inner) => {
            Some(Group::new(*delimiter, substitute(inner, at, bindings)?).into_token_stream())
        }
        Piece::Variable(name, _) => {
            (0..=at.len()).find_map(|depth| bindings.get(&(name.clone(), at.get(..depth)?.to_vec()))).cloned()
        }
        Piece::Repeat(inner, separator) => {
            let indices = (0..).map(|index| [at, &[index]].concat());
            let rounds = indices.take_while(|at| repeats(inner, at, bindings));
            let mut rounds = rounds.map_while(|at| substitute(inner, &at, bindings));
            let first = rounds.next();
            Some(quote!(#first #(#separator #rounds)*))
        }
    });
    output.collect()
}

/// Returns whether any variable in `body` matched in the round `at`.
fn repeats(body: &[Piece], at: &[usize], bindings: &Bindings) -> bool {
    body.iter().any(|piece| match piece {
        Piece::Token(_) => false,
        Piece::Group(_, inner) | Piece::Repeat(inner, _) => repeats(inner, at, bindings),
        Piece::Variable(name, _) => bindings.keys().any(|(bound, key)| bound == name && key.starts_with(at)),
    })
}
