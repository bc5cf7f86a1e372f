//! Describes a definition as facts: lines of text, each of which another crate can rely on.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use syn::{Attribute, Field, Fields, Generics, ImplItem, Item, ItemEnum, ItemImpl, ItemStruct, ItemTrait, TraitItem};

use crate::generated::has;
use crate::render::{Names, Scope, enclose};
use crate::resolve::Target;
use crate::source::{Namespace, Reach, Workspace, is_test};

#[derive(Clone, Default)]
pub(crate) struct Description {
    pub(crate) facts: BTreeSet<String>,
    /// The definitions that the facts name.
    pub(crate) mentioned: Vec<Target>,
}

pub(crate) struct Describer<'a> {
    workspace: &'a Workspace,
    names: &'a Names,
    /// Members with a lower reach are left out.
    least: Reach,
    mentioned: RefCell<Vec<Target>>,
    /// The members of each definition's impl blocks, from the whole workspace.
    impls: BTreeMap<Target, Description>,
}

impl<'a> Describer<'a> {
    pub(crate) fn new(workspace: &'a Workspace, names: &'a Names, least: Reach) -> Self {
        let mut describer = Self { workspace, names, least, mentioned: RefCell::default(), impls: BTreeMap::new() };
        let is_public = |target| workspace.definitions(target).iter().any(|(reach, _)| reach.is_public());
        let mut blocks = Vec::new();
        for (path, module) in &workspace.modules {
            for block in module.impls.iter().filter(|block| Reach::inherited(&block.attrs) >= least) {
                blocks.push((implementation(describer.scope(path), block, least), describer.mentioned.take()));
            }
        }
        for ((header, facts), mentioned) in &blocks {
            if let Some(owner) = header.first().filter(|_| header.iter().all(is_public)) {
                let description = describer.impls.entry(owner.clone()).or_default();
                description.facts.extend(facts.iter().cloned());
                description.mentioned.extend(mentioned.iter().cloned());
            }
        }
        describer
    }

    pub(crate) fn describe(&self, target: &Target) -> Description {
        let mut description = self.impls.get(target).cloned().unwrap_or_default();
        match target {
            Target::Item { module, .. } => {
                for (_, item) in self.workspace.definitions(target) {
                    description.facts.extend(definition(self.scope(module), target, item, self.least));
                }
            }
            Target::Module(_) => drop(description.facts.insert("mod".to_owned())),
            Target::External(path) => drop(description.facts.insert(format!("use {path}"))),
        }
        description.mentioned.append(&mut self.mentioned.take());
        description
    }

    fn scope<'s>(&'s self, module: &'s str) -> Scope<'s> {
        let Self { workspace, names, mentioned, .. } = self;
        Scope { workspace, names, module, parameters: BTreeMap::new(), self_type: String::new(), mentioned }
    }
}

fn definition(mut scope: Scope<'_>, target: &Target, item: &Item, least: Reach) -> Vec<String> {
    let mut header = |keyword: &str, generics: &Generics| {
        let (parameters, bounds) = scope.declare(generics, 'T');
        scope.self_type = scope.name(target) + &parameters;
        vec![format!("{keyword}{parameters}{bounds}")]
    };
    match item {
        Item::Struct(item) => [header("struct", &item.generics), structure(&scope, item, least)].concat(),
        Item::Enum(item) => [header("enum", &item.generics), enumeration(&scope, item, least)].concat(),
        Item::Trait(item) => [header("trait", &item.generics), trait_members(&scope, item, least)].concat(),
        Item::Type(item) => vec![format!("{} = {}", header("type", &item.generics).concat(), scope.ty(&item.ty))],
        Item::Fn(item) => vec![scope.signature(&item.sig, "")],
        Item::Const(item) => vec![format!("const: {}", scope.ty(&item.ty))],
        Item::Static(item) => vec![format!("static: {}", scope.ty(&item.ty))],
        _ => Vec::new(),
    }
}

fn structure(scope: &Scope<'_>, item: &ItemStruct, least: Reach) -> Vec<String> {
    let is_public = |(_, field): &(usize, &Field)| Reach::of(&field.vis, &field.attrs) >= least;
    let public = fields(&item.fields).filter(is_public);
    let mut facts: Vec<_> = public.map(|each| format!("field {}", field(scope, each))).collect();
    if !has(&item.attrs, "non_exhaustive") && facts.len() == fields(&item.fields).count() {
        facts.push(format!("exhaustive{}", shape(&item.fields, "..")));
    }
    facts
}

fn enumeration(scope: &Scope<'_>, item: &ItemEnum, least: Reach) -> Vec<String> {
    let mut facts = Vec::from_iter((!has(&item.attrs, "non_exhaustive")).then(|| "exhaustive".to_owned()));
    for variant in item.variants.iter().filter(|variant| is_included(&variant.attrs, least)) {
        let name = &variant.ident;
        let included = fields(&variant.fields).filter(|(_, field)| is_included(&field.attrs, least));
        let members: BTreeSet<_> = included.map(|each| field(scope, each)).collect();
        let value = enclose(" = ", variant.discriminant.as_ref().map(|(_, value)| scope.constant(value)), "");
        if has(&variant.attrs, "non_exhaustive") {
            facts.push(format!("variant {name} {{ .. }}{value}"));
            facts.extend(members.iter().map(|member| format!("variant-field {name}.{member}")));
        } else {
            facts.push(format!("variant {name}{}{value}", shape(&variant.fields, &enclose("", members, ""))));
        }
    }
    facts
}

/// Returns whether a member that is as public as its parent is described.
fn is_included(attributes: &[Attribute], least: Reach) -> bool {
    Reach::inherited(attributes) >= least && !is_test(attributes)
}

fn fields(fields: &Fields) -> impl Iterator<Item = (usize, &Field)> {
    fields.iter().filter(|field| !is_test(&field.attrs)).enumerate()
}

fn field(scope: &Scope<'_>, (index, field): (usize, &Field)) -> String {
    let name = field.ident.as_ref().map_or_else(|| index.to_string(), ToString::to_string);
    format!("{name}: {}", scope.ty(&field.ty))
}

fn shape(fields: &Fields, content: &str) -> String {
    match fields {
        Fields::Named(_) => format!(" {{ {content} }}"),
        Fields::Unnamed(_) => format!("({content})"),
        Fields::Unit => String::new(),
    }
}

fn trait_members(scope: &Scope<'_>, item: &ItemTrait, least: Reach) -> Vec<String> {
    let members = item.items.iter().filter_map(|member| match member {
        TraitItem::Fn(member) if is_included(&member.attrs, least) => {
            Some((member.default.is_some(), scope.signature(&member.sig, &format!(" {}", member.sig.ident))))
        }
        TraitItem::Const(member) if is_included(&member.attrs, least) => {
            Some((member.default.is_some(), format!("const {}: {}", member.ident, scope.ty(&member.ty))))
        }
        TraitItem::Type(member) => {
            let mut scope = scope.clone();
            let (parameters, clause) = scope.declare(&member.generics, 'F');
            let bounds = enclose(": ", [scope.bounds(&member.bounds)], "");
            Some((false, format!("type {}{parameters}{bounds}{clause}", member.ident)))
        }
        _ => None,
    });
    let members =
        members.map(|(has_default, text)| format!("{} {text}", if has_default { "provided" } else { "required" }));
    members.chain(item.supertraits.iter().map(|bound| format!("supertrait {}", scope.bounds([bound])))).collect()
}

/// Returns the definitions that the block's header names, starting with the one it belongs to, and its facts.
fn implementation(mut scope: Scope<'_>, block: &ItemImpl, least: Reach) -> (Vec<Target>, Vec<String>) {
    if block.trait_.is_some() {
        // Eliding lifetimes makes `impl<'de> Deserialize<'de>` equal to the derive.
        scope.parameters.extend(block.generics.lifetimes().map(|each| (each.lifetime.to_string(), String::new())));
    }
    let (parameters, bounds) = scope.declare(&block.generics, 'T');
    let in_bounds = scope.mentioned.take();
    scope.self_type = scope.ty(&block.self_ty);
    let owner = scope.mentioned.borrow().first().cloned();
    let is_plain = owner.is_some_and(|owner| scope.name(&owner) == without_lifetimes(&scope.self_type));
    let implemented = block.trait_.as_ref().map(|(path, _)| scope.path(path, Namespace::Type));
    let named = scope.mentioned.borrow().clone();
    scope.mentioned.borrow_mut().extend(in_bounds);
    let ty = &scope.self_type;
    let header = match &implemented {
        Some(name) if is_plain => format!("impl{parameters} {name}{bounds}"),
        Some(name) => format!("impl{parameters} {name} for {ty}{bounds}"),
        None if is_plain && bounds.is_empty() => String::new(),
        None => format!("impl{parameters} {ty}{bounds}"),
    };
    let is_public = |visibility, attributes| Reach::of(visibility, attributes) >= least && !is_test(attributes);
    let members = block.items.iter().filter_map(|member| match member {
        ImplItem::Fn(member) if is_public(&member.vis, &member.attrs) => {
            Some(scope.signature(&member.sig, &format!(" {}", member.sig.ident)))
        }
        ImplItem::Const(member) if is_public(&member.vis, &member.attrs) => {
            Some(format!("const {}: {}", member.ident, scope.ty(&member.ty)))
        }
        ImplItem::Type(member) => Some(format!("type {} = {}", member.ident, scope.ty(&member.ty))),
        _ => None,
    });
    let members = members.map(|member| member + &enclose(" in ", [header.clone()], ""));
    (named, members.chain(implemented.map(|_| header.clone())).collect())
}

/// Removes the arguments of a type if all of them are lifetime parameters.
fn without_lifetimes(ty: &str) -> &str {
    let split = ty.split_once('<').filter(|(_, list)| list.split(", ").all(|argument| argument.starts_with("'t")));
    split.map_or(ty, |(name, _)| name)
}

pub(crate) fn keyword(fact: &str) -> &str {
    fact.split([' ', '<', '(']).next().unwrap_or(fact)
}

/// Returns the words that say which member a fact is about, such as `fn len`, to pair its old and new form.
pub(crate) fn subject(fact: &str) -> Vec<&str> {
    let head = if keyword(fact) == "impl" { None } else { fact.split(['<', '(', ':', '{', '=']).next() };
    let words = head.unwrap_or(fact).split_whitespace();
    words.filter(|word| !["const", "async", "required", "provided"].contains(word)).collect()
}
