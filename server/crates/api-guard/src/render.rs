//! Prints types and signatures in a form that does not depend on imports, aliases or the names of parameters.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use quote::ToTokens;
use syn::{
    Expr, FnArg, GenericArgument, GenericParam, Generics, Item, ItemType, Lifetime, Path, PathArguments, ReceiverKind,
    ReturnType, Signature, Type, TypeParamBound, WherePredicate,
};

use crate::resolve::{Target, segments};
use crate::source::{Namespace, Workspace};

/// Starts the name of an item that has no released path.
pub(crate) const UNNAMED: &str = "_::";

const PRELUDE: &str = "AsMut AsRef AsyncFn AsyncFnMut AsyncFnOnce Box Clone Copy Default DoubleEndedIterator Drop Eq \
    ExactSizeIterator Extend Fn FnMut FnOnce From FromIterator Future Into IntoFuture IntoIterator Iterator Option Ord \
    PartialEq PartialOrd Send Sized String Sync ToOwned ToString TryFrom TryInto Unpin Vec result::Result";

/// The released path by which each definition is known.
pub(crate) type Names = BTreeMap<Target, String>;

/// The place in the source from which names are resolved.
#[derive(Clone)]
pub(crate) struct Scope<'a> {
    pub(crate) workspace: &'a Workspace,
    pub(crate) names: &'a Names,
    pub(crate) module: &'a str,
    /// The text that stands for each generic parameter.
    pub(crate) parameters: BTreeMap<String, String>,
    /// The type that is printed as `Self`.
    pub(crate) self_type: String,
    /// Collects the definitions that have been printed.
    pub(crate) mentioned: &'a RefCell<Vec<Target>>,
}

impl Scope<'_> {
    /// Numbers the parameters of `generics` after `letter`, and returns their list and a `where` clause of all bounds.
    pub(crate) fn declare(&mut self, generics: &Generics, letter: char) -> (String, String) {
        for (index, name) in generics.lifetimes().map(|parameter| parameter.lifetime.to_string()).enumerate() {
            self.parameters.entry(name).or_insert(format!("'{}{index}", letter.to_ascii_lowercase()));
        }
        let names = generics.type_params().map(|ty| &ty.ident).chain(generics.const_params().map(|value| &value.ident));
        self.parameters.extend(names.enumerate().map(|(index, name)| (name.to_string(), format!("{letter}{index}"))));
        let mut bounds = BTreeSet::new();
        let mut list = Vec::new();
        for parameter in &generics.params {
            list.push(match parameter {
                GenericParam::Lifetime(parameter) => {
                    let name = self.lifetime(&parameter.lifetime);
                    bounds.extend(parameter.bounds.iter().map(|bound| format!("{name}: {}", self.lifetime(bound))));
                    name
                }
                GenericParam::Type(parameter) => {
                    let name = self.path(&parameter.ident.clone().into(), Namespace::Type);
                    bounds.extend(parameter.bounds.iter().map(|bound| format!("{name}: {}", self.bound(bound))));
                    parameter.default.iter().fold(name, |name, (_, ty)| format!("{name} = {}", self.ty(ty)))
                }
                GenericParam::Const(parameter) => format!("const {}", self.ty(&parameter.ty)),
            });
        }
        for predicate in generics.where_clause.iter().flat_map(|clause| &clause.predicates) {
            if let WherePredicate::Type(predicate) = predicate {
                let ty = self.ty(&predicate.bounded_ty);
                bounds.extend(predicate.bounds.iter().map(|bound| format!("{ty}: {}", self.bound(bound))));
            } else {
                bounds.insert(text(predicate));
            }
        }
        (enclose("<", list, ">"), enclose(" where ", bounds, ""))
    }

    pub(crate) fn signature(&self, signature: &Signature, name: &str) -> String {
        let mut scope = self.clone();
        let (parameters, bounds) = scope.declare(&signature.generics, 'F');
        let inputs = signature.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => match &receiver.kind {
                ReceiverKind::Reference(_, lifetime, unique) => {
                    scope.reference(lifetime.as_ref(), unique.is_some(), "self")
                }
                ReceiverKind::Typed(_, ty) => format!("self: {}", scope.ty(ty)),
                _ => "self".to_owned(),
            },
            FnArg::Typed(input) => {
                // `#[prop(optional)]` and its like decide what the caller of a Leptos component may pass.
                let options = input.attrs.iter().filter(|attribute| attribute.path().is_ident("prop"));
                enclose("", options.map(text), " ") + &scope.ty(&input.ty)
            }
        });
        let constness = signature.constness.map_or("", |_| "const ");
        let asyncness = signature.asyncness.map_or("", |_| "async ");
        format!("{constness}{asyncness}fn{name}{parameters}{}{bounds}", scope.call(inputs, &signature.output))
    }

    pub(crate) fn ty(&self, ty: &Type) -> String {
        match ty {
            Type::Array(array) => format!("[{}; {}]", self.ty(&array.elem), self.constant(&array.len)),
            Type::FnPtr(pointer) => {
                format!("fn{}", self.call(pointer.inputs.iter().map(|input| self.ty(&input.ty)), &pointer.output))
            }
            Type::ImplTrait(opaque) => format!("impl {}", self.bounds(&opaque.bounds)),
            Type::Paren(inner) => self.ty(&inner.elem),
            Type::Path(ty) => match &ty.qself {
                Some(owner) => format!("<{} as {}>", self.ty(&owner.ty), self.path(&ty.path, Namespace::Type)),
                None => self.path(&ty.path, Namespace::Type),
            },
            Type::Reference(to) => self.reference(to.lifetime.as_ref(), to.mutability.is_some(), &self.ty(&to.elem)),
            Type::Slice(slice) => format!("[{}]", self.ty(&slice.elem)),
            Type::TraitObject(object) => format!("dyn {}", self.bounds(&object.bounds)),
            Type::Tuple(tuple) => format!("({})", enclose("", tuple.elems.iter().map(|ty| self.ty(ty)), "")),
            _ => text(ty),
        }
    }

    pub(crate) fn bounds<'b>(&self, bounds: impl IntoIterator<Item = &'b TypeParamBound>) -> String {
        let sorted: BTreeSet<_> = bounds.into_iter().map(|bound| self.bound(bound)).collect();
        Vec::from_iter(sorted).join(" + ")
    }

    pub(crate) fn path(&self, path: &Path, namespace: Namespace) -> String {
        let written = segments(path);
        if let Some((first, rest)) = written.split_first()
            && let Some(parameter) = self.parameters.get(first).or((first == "Self").then_some(first))
        {
            return rest.iter().fold(parameter.clone(), |path, name| format!("{path}::{name}"));
        }
        let module = if path.leading_colon.is_some() { "" } else { self.module };
        let Some((target, rest)) = self.workspace.resolve(module, &written, namespace) else { return text(path) };
        let arguments = path.segments.iter().map(|segment| &segment.arguments).rfind(|list| !list.is_none());
        let arguments = arguments.unwrap_or(&PathArguments::None);
        let printed = match (&target, self.workspace.definitions(&target).first()) {
            (Target::Item { module, .. }, Some((_, Item::Type(alias)))) => self.alias(module, alias, arguments),
            // The length of an array is part of its type, so a constant is replaced by its value.
            (Target::Item { module, .. }, Some((_, Item::Const(constant)))) => {
                Scope { module, ..self.clone() }.constant(&constant.expr)
            }
            _ => self.name(&target) + &self.arguments(arguments),
        };
        let printed = if printed == self.self_type { "Self".to_owned() } else { printed };
        rest.iter().fold(printed, |path, name| format!("{path}::{name}"))
    }

    pub(crate) fn name(&self, target: &Target) -> String {
        match target {
            Target::Item { name, .. } => {
                self.mentioned.borrow_mut().push(target.clone());
                self.names.get(target).cloned().unwrap_or_else(|| format!("{UNNAMED}{name}"))
            }
            Target::Module(path) | Target::External(path) => self.external(path),
        }
    }

    pub(crate) fn constant(&self, value: &Expr) -> String {
        match value {
            Expr::Path(value) => self.path(&value.path, Namespace::Value),
            Expr::Paren(inner) => self.constant(&inner.expr),
            Expr::Binary(both) => {
                format!("({} {} {})", self.constant(&both.left), text(&both.op), self.constant(&both.right))
            }
            _ => text(value),
        }
    }

    fn external(&self, path: &str) -> String {
        let in_prelude = |name: &str| PRELUDE.split(' ').any(|known| known == name);
        let last = path.rsplit("::").next().unwrap_or(path);
        match path.split_once("::") {
            Some(("std" | "core" | "alloc", rest)) if in_prelude(last) || in_prelude(rest) => last.to_owned(),
            Some(("core" | "alloc", rest)) => format!("std::{rest}"),
            // Any other bare type comes from a glob such as `leptos::prelude::*`.
            None if path.starts_with(char::is_uppercase) && !in_prelude(path) && path != "Result" => {
                let mut sources = self.workspace.globbed(self.module).into_iter();
                let source = sources.find(|source| !self.workspace.modules.contains_key(source));
                enclose("", source, "::") + path
            }
            _ => path.to_owned(),
        }
    }

    fn alias(&self, module: &str, alias: &ItemType, arguments: &PathArguments) -> String {
        let mut scope = Scope { module, parameters: BTreeMap::new(), ..self.clone() };
        let given = if let PathArguments::AngleBracketed(list) = arguments { Some(&list.args) } else { None };
        let mut given = given.into_iter().flatten().peekable();
        for parameter in &alias.generics.params {
            let is_lifetime = matches!(parameter, GenericParam::Lifetime(_));
            let value = given.next_if(|argument| matches!(argument, GenericArgument::Lifetime(_)) == is_lifetime);
            let (name, default) = match parameter {
                GenericParam::Lifetime(parameter) => (parameter.lifetime.to_string(), None),
                GenericParam::Type(parameter) => (parameter.ident.to_string(), parameter.default.as_ref()),
                GenericParam::Const(parameter) => (parameter.ident.to_string(), None),
            };
            let value = value.map(|value| self.argument(value)).or_else(|| default.map(|(_, ty)| scope.ty(ty)));
            scope.parameters.insert(name, value.unwrap_or_default());
        }
        scope.ty(&alias.ty)
    }

    fn arguments(&self, arguments: &PathArguments) -> String {
        match arguments {
            PathArguments::None => String::new(),
            PathArguments::AngleBracketed(list) => enclose("<", list.args.iter().map(|each| self.argument(each)), ">"),
            PathArguments::Parenthesized(list) => {
                self.call(list.inputs.iter().map(|input| self.ty(&input.ty)), &list.output)
            }
        }
    }

    fn argument(&self, argument: &GenericArgument) -> String {
        match argument {
            GenericArgument::Lifetime(lifetime) => self.lifetime(lifetime),
            GenericArgument::Type(ty) => self.ty(ty),
            GenericArgument::AssocType(binding) => format!("{} = {}", binding.ident, self.ty(&binding.ty)),
            _ => text(argument),
        }
    }

    fn bound(&self, bound: &TypeParamBound) -> String {
        match bound {
            TypeParamBound::Trait(bound) => text(&bound.maybe) + &self.path(&bound.path, Namespace::Type),
            TypeParamBound::Lifetime(lifetime) if lifetime.ident != "_" => self.lifetime(lifetime),
            _ => text(bound),
        }
    }

    fn call(&self, inputs: impl Iterator<Item = String>, output: &ReturnType) -> String {
        let output = if let ReturnType::Type(_, ty) = output { Some(self.ty(ty)) } else { None };
        format!("({}){}", enclose("", inputs, ""), enclose(" -> ", output.filter(|ty| ty != "()"), ""))
    }

    fn reference(&self, lifetime: Option<&Lifetime>, is_mutable: bool, referent: &str) -> String {
        let lifetime = enclose("", lifetime.map(|lifetime| self.lifetime(lifetime)), " ");
        format!("&{lifetime}{}{referent}", if is_mutable { "mut " } else { "" })
    }

    /// An elided lifetime is empty.
    fn lifetime(&self, lifetime: &Lifetime) -> String {
        let name = lifetime.to_string();
        if name == "'_" { String::new() } else { self.parameters.get(&name).cloned().unwrap_or(name) }
    }
}

/// Joins the non-empty `parts` with commas between `open` and `close`. Returns nothing if there are none.
pub(crate) fn enclose(open: &str, parts: impl IntoIterator<Item = String>, close: &str) -> String {
    let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    if parts.is_empty() { String::new() } else { format!("{open}{}{close}", parts.join(", ")) }
}

fn text(tokens: &impl ToTokens) -> String {
    tokens.to_token_stream().to_string().split_whitespace().collect()
}
