//! Resolves paths through imports to definitions, and lists a workspace's public paths.

use std::collections::BTreeSet;

use syn::ext::IdentExt;
use syn::{Fields, Item, Type};

use crate::source::{Namespace, Reach, Workspace};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Module(String),
    Item {
        module: String,
        name: String,
        namespace: Namespace,
    },
    /// The full path of something outside the workspace.
    External(String),
}

impl Target {
    pub(crate) fn namespace(&self) -> Namespace {
        match self {
            Self::Item { namespace, .. } => *namespace,
            Self::Module(_) | Self::External(_) => Namespace::Type,
        }
    }
}

/// The lookups in progress. Imports can be cyclic, as in `use glob::glob`.
type Stack<'a> = &'a [(&'a str, &'a str, Namespace)];

impl Workspace {
    /// Resolves `path` as written in `module`. Also returns the segments that follow an item, as in `Type::CONSTANT`.
    pub(crate) fn resolve<'p>(
        &self,
        module: &str,
        path: &'p [String],
        namespace: Namespace,
    ) -> Option<(Target, &'p [String])> {
        self.walk(module, path, namespace, &[]).map(|(target, _, rest)| (target, rest))
    }

    /// Resolves `path` as another crate would.
    pub(crate) fn resolve_public(&self, path: &str, namespace: Namespace) -> Option<Target> {
        self.resolve_from_outside(path, namespace, Reach::Hidden)
    }

    /// Returns each path whose segments all have at least the reach `least`, with its target.
    pub(crate) fn paths(&self, least: Reach) -> BTreeSet<(String, Target)> {
        let crates = self.modules.keys().filter(|module| !module.contains("::"));
        let mut pending: Vec<_> = crates.map(|name| (name.clone(), vec![name.clone()])).collect();
        let mut paths = BTreeSet::new();
        while let Some((parent, ancestors)) = pending.pop() {
            let modules = ancestors.last().map(|module| self.globbed(module)).unwrap_or_default();
            for name in modules.iter().flat_map(|module| self.declared_names(module)) {
                let path = format!("{parent}::{name}");
                let targets =
                    [Namespace::Type, Namespace::Value].map(|space| self.resolve_from_outside(&path, space, least));
                for target in targets.into_iter().flatten() {
                    if let Target::Module(module) = &target
                        && !ancestors.contains(module)
                    {
                        pending.push((path.clone(), [ancestors.clone(), vec![module.clone()]].concat()));
                    }
                    paths.insert((path.clone(), target));
                }
            }
        }
        paths
    }

    pub(crate) fn definitions(&self, target: &Target) -> &[(Reach, Item)] {
        let Target::Item { module, name, namespace } = target else { return &[] };
        let module = self.modules.get(module);
        module.and_then(|module| module.definitions.get(&(name.clone(), *namespace))).map_or(&[], Vec::as_slice)
    }

    /// Returns `module` and everything that it imports with a glob, directly or not. Some may be external.
    pub(crate) fn globbed(&self, module: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut pending = vec![module.to_owned()];
        while let Some(module) = pending.pop() {
            if found.insert(module.clone()) {
                pending.extend(self.globs(&module, &[]).into_iter().map(|(source, _)| source));
            }
        }
        found
    }

    fn resolve_from_outside(&self, path: &str, namespace: Namespace, least: Reach) -> Option<Target> {
        let (target, reach) = match path.rsplit_once("::") {
            Some((parent, name)) => match self.resolve_from_outside(parent, Namespace::Type, least)? {
                Target::Module(module) => self.lookup(&module, name, namespace, &[])?,
                Target::Item { .. } | Target::External(_) => return None,
            },
            None => self.module_target(path.to_owned(), Reach::Visible)?,
        };
        (reach >= least).then_some(target)
    }

    /// Lowers the reach with which a module is declared if the module's own file hides it.
    fn module_target(&self, path: String, declared: Reach) -> Option<(Target, Reach)> {
        let reach = if self.modules.get(&path)?.is_hidden { declared.min(Reach::Hidden) } else { declared };
        Some((Target::Module(path), reach))
    }

    fn declared_names(&self, module: &str) -> impl Iterator<Item = &String> {
        let names = self.modules.get(module).into_iter().flat_map(|module| {
            let imported = module.imports.iter().filter_map(|import| import.name.as_ref());
            module.definitions.keys().map(|(name, _)| name).chain(imported)
        });
        names.filter(|name| *name != "_")
    }

    fn globs(&self, module: &str, stack: Stack<'_>) -> Vec<(String, Reach)> {
        let key = (module, "*", Namespace::Type);
        let imports = self.modules.get(module).filter(|_| !stack.contains(&key)).into_iter();
        let stack = [stack, &[key]].concat();
        let globs = imports.flat_map(|module| &module.imports).filter(|import| import.name.is_none());
        let sources = globs.filter_map(|glob| match self.walk(module, &glob.path, Namespace::Type, &stack)?.0 {
            Target::Module(source) | Target::External(source) => Some((source, glob.reach)),
            Target::Item { .. } => None,
        });
        sources.collect()
    }

    fn walk<'p>(
        &self,
        module: &str,
        path: &'p [String],
        namespace: Namespace,
        stack: Stack<'_>,
    ) -> Option<(Target, Reach, &'p [String])> {
        let namespace_before = |rest: &[String]| if rest.is_empty() { namespace } else { Namespace::Type };
        let (first, mut rest) = path.split_first()?;
        let (mut target, mut reach) = match self.lookup(module, first, namespace_before(rest), stack) {
            // After `use anyhow::anyhow`, the first segment of `anyhow::Error` is still the crate.
            Some((Target::External(found), _)) if !rest.is_empty() && found == format!("{first}::{first}") => {
                (Target::External(first.clone()), Reach::Visible)
            }
            Some(found) => found,
            None if self.modules.contains_key(first) => (Target::Module(first.clone()), Reach::Visible),
            None => (Target::External(first.clone()), Reach::Visible),
        };
        while let Some((name, tail)) = rest.split_first() {
            (target, reach) = match target {
                Target::Module(module) => self.lookup(&module, name, namespace_before(tail), stack)?,
                Target::External(parent) => (Target::External(format!("{parent}::{name}")), Reach::Visible),
                Target::Item { .. } => break,
            };
            rest = tail;
        }
        Some((target, reach, rest))
    }

    fn lookup(&self, module: &str, name: &str, namespace: Namespace, stack: Stack<'_>) -> Option<(Target, Reach)> {
        let relative = match name {
            "crate" => module.split("::").next(),
            "self" => Some(module),
            "super" => module.rsplit_once("::").map(|(parent, _)| parent),
            _ => None,
        };
        if let Some(module) = relative {
            return Some((Target::Module(module.to_owned()), Reach::Visible));
        }
        let key = (module, name, namespace);
        let scope = self.modules.get(module).filter(|_| !stack.contains(&key))?;
        let stack = [stack, &[key]].concat();
        let target = Target::Item { module: module.to_owned(), name: name.to_owned(), namespace };
        match self.definitions(&target).first() {
            Some((reach, Item::Mod(_))) => return self.module_target(format!("{module}::{name}"), *reach),
            Some((reach, item)) => return Some((self.renamed_struct(module, item, &stack).unwrap_or(target), *reach)),
            None => {}
        }
        let named = scope.imports.iter().filter(|import| import.name.as_deref() == Some(name)).filter_map(|import| {
            let (target, reach, rest) = self.walk(module, &import.path, namespace, &stack)?;
            // `use run as start` does not import a crate named `run` if `run` is a function in this module.
            let other = if namespace == Namespace::Type { Namespace::Value } else { Namespace::Type };
            let is_local = || matches!(self.walk(module, &import.path, other, &stack), Some((Target::Item { .. }, ..)));
            let is_misread = matches!(target, Target::External(_)) && is_local();
            (rest.is_empty() && !is_misread).then_some((target, reach.min(import.reach)))
        });
        // An external import may belong to the other namespace, so an import from the workspace takes precedence.
        named.min().or_else(|| {
            let found = self.globs(module, &stack).into_iter().filter_map(|(source, limit)| {
                let (target, reach) = self.lookup(&source, name, namespace, &stack)?;
                let is_visible = reach > Reach::Private || module.starts_with(&format!("{source}::"));
                is_visible.then_some((target, reach.min(limit)))
            });
            found.max_by_key(|(_, reach)| *reach)
        })
    }

    /// Returns the struct that `type Old = New;` names, if the alias is as good as a re-export. It is not for an enum
    /// or a tuple struct, because `use Old::Variant` and `Old(field)` do not compile.
    fn renamed_struct(&self, module: &str, item: &Item, stack: Stack<'_>) -> Option<Target> {
        let Item::Type(alias) = item else { return None };
        let Type::Path(ty) = &*alias.ty else { return None };
        let path = segments(&ty.path);
        let (target, ..) = self.walk(module, &path, Namespace::Type, stack)?;
        let (_, Item::Struct(item)) = self.definitions(&target).first()? else { return None };
        let has_constructor = !matches!(item.fields, Fields::Named(_))
            && item.fields.iter().all(|field| Reach::of(&field.vis, &field.attrs).is_public());
        (item.generics.params.is_empty() && !has_constructor).then_some(target)
    }
}

pub(crate) fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.unraw().to_string()).collect()
}
