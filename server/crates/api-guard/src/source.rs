//! Loads the definitions, imports and impls of a workspace's library crates.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::Path;

use proc_macro2::TokenStream;
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::{Attribute, Item, ItemImpl, ItemMod, UseTree, Visibility};

use crate::error::GuardError;
use crate::{generated, macros};

#[derive(Default)]
pub(crate) struct Workspace {
    /// Keyed by the path at which each is declared, which may be private.
    pub(crate) modules: BTreeMap<String, Module>,
}

#[derive(Default)]
pub(crate) struct Module {
    /// A name has several definitions if `cfg` selects between them.
    pub(crate) definitions: BTreeMap<(String, Namespace), Vec<(Reach, Item)>>,
    pub(crate) imports: Vec<Import>,
    pub(crate) impls: Vec<ItemImpl>,
    /// Whether its file starts with `#![doc(hidden)]`.
    pub(crate) is_hidden: bool,
}

pub(crate) struct Import {
    /// `None` for a glob.
    pub(crate) name: Option<String>,
    pub(crate) path: Vec<String>,
    pub(crate) reach: Reach,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Namespace {
    Type,
    Value,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Private,
    Restricted,
    /// `pub`, but `#[doc(hidden)]`.
    Hidden,
    /// `pub`, and shown in the documentation.
    Visible,
}

impl Reach {
    pub(crate) fn of(visibility: &Visibility, attributes: &[Attribute]) -> Self {
        match visibility {
            Visibility::Inherited => Self::Private,
            Visibility::Restricted(_) => Self::Restricted,
            Visibility::Public(_) => Self::inherited(attributes),
        }
    }

    /// Returns the reach of something that is as public as its parent, such as a variant or a trait's method.
    pub(crate) fn inherited(attributes: &[Attribute]) -> Self {
        let lists = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
        let mut words = lists.flat_map(|list| list.meta.require_list()).flat_map(|list| list.tokens.clone());
        if words.any(|word| word.to_string() == "hidden") { Self::Hidden } else { Self::Visible }
    }

    pub(crate) fn is_public(self) -> bool {
        self >= Self::Hidden
    }
}

impl Workspace {
    pub(crate) fn load(root: &Path) -> Result<Self, GuardError> {
        let mut loader = Loader::default();
        let manifest = read(&root.join("Cargo.toml"), str::parse::<toml::Table>)?;
        let members = manifest.get("workspace").and_then(|table| table.get("members")?.as_array());
        for member in members.into_iter().flatten().filter_map(toml::Value::as_str) {
            let Some(parent) = member.strip_suffix("/*").map(|parent| root.join(parent)) else {
                loader.package(&root.join(member))?;
                continue;
            };
            for entry in fs::read_dir(&parent).map_err(at(&parent))? {
                loader.package(&entry.map_err(at(&parent))?.path())?;
            }
        }
        Ok(loader.workspace)
    }
}

#[derive(Default)]
struct Loader {
    workspace: Workspace,
    /// The rules of each `macro_rules!`. As in the compiler, a later definition shadows an earlier one.
    macros: BTreeMap<String, TokenStream>,
}

impl Loader {
    fn package(&mut self, dir: &Path) -> Result<(), GuardError> {
        let lib = dir.join("src/lib.rs");
        if !lib.exists() {
            return Ok(());
        }
        let path = dir.join("Cargo.toml");
        let manifest = read(&path, str::parse::<toml::Table>)?;
        let name = ["lib", "package"].iter().find_map(|table| manifest.get(*table)?.get("name")?.as_str());
        let name = name.ok_or("the package has no name").map_err(at(&path))?;
        self.macros.clear();
        self.file(&name.replace('-', "_"), &lib, &dir.join("src"))
    }

    /// `dir` holds the files of the module's children.
    fn file(&mut self, module: &str, file: &Path, dir: &Path) -> Result<(), GuardError> {
        let parsed = read(file, syn::parse_file)?;
        self.module(module).is_hidden = Reach::inherited(&parsed.attrs) == Reach::Hidden;
        self.items(module, if is_test(&parsed.attrs) { Vec::new() } else { parsed.items }, file, dir)
    }

    fn items(&mut self, module: &str, items: Vec<Item>, file: &Path, dir: &Path) -> Result<(), GuardError> {
        self.module(module);
        for mut item in items.into_iter().filter(|item| !is_test(attributes(item))) {
            self.items(module, generated::items(&item), file, dir)?;
            match &mut item {
                Item::Mod(child) => self.child(module, child, file, dir)?,
                Item::Use(import) => {
                    let reach = Reach::of(&import.vis, &import.attrs);
                    flatten(&import.tree, Vec::new(), reach, &mut self.module(module).imports);
                }
                Item::Macro(call) => {
                    if let Some(name) = &call.ident {
                        self.macros.insert(name.to_string(), call.mac.tokens.clone());
                    } else if let Some(rules) = self.macros.get(&call.mac.path.to_token_stream().to_string()) {
                        let expanded = macros::expand(rules, &call.mac.tokens).map_err(at(file))?;
                        self.items(module, expanded.items, file, dir)?;
                    }
                }
                _ => {}
            }
            self.module(module).add(item);
        }
        Ok(())
    }

    fn child(&mut self, parent: &str, child: &mut ItemMod, file: &Path, dir: &Path) -> Result<(), GuardError> {
        let name = child.ident.unraw().to_string();
        let module = format!("{parent}::{name}");
        let dir = dir.join(name);
        match child.content.take() {
            Some((_, items)) => self.items(&module, items, file, &dir),
            None if dir.join("mod.rs").exists() => self.file(&module, &dir.join("mod.rs"), &dir),
            None => self.file(&module, &dir.with_extension("rs"), &dir),
        }
    }

    fn module(&mut self, path: &str) -> &mut Module {
        self.workspace.modules.entry(path.to_owned()).or_default()
    }
}

impl Module {
    fn add(&mut self, item: Item) {
        let (name, visibility, namespace) = match item {
            Item::Impl(block) => return self.impls.push(block),
            Item::Const(ref item) => (&item.ident, &item.vis, Namespace::Value),
            Item::Static(ref item) => (&item.ident, &item.vis, Namespace::Value),
            Item::Fn(ref item) => (&item.sig.ident, &item.vis, Namespace::Value),
            Item::Enum(ref item) => (&item.ident, &item.vis, Namespace::Type),
            Item::Mod(ref item) => (&item.ident, &item.vis, Namespace::Type),
            Item::Struct(ref item) => (&item.ident, &item.vis, Namespace::Type),
            Item::Trait(ref item) => (&item.ident, &item.vis, Namespace::Type),
            Item::Type(ref item) => (&item.ident, &item.vis, Namespace::Type),
            _ => return,
        };
        let key = (name.unraw().to_string(), namespace);
        let reach = Reach::of(visibility, attributes(&item));
        self.definitions.entry(key).or_default().push((reach, item));
    }
}

fn flatten(tree: &UseTree, mut path: Vec<String>, reach: Reach, imports: &mut Vec<Import>) {
    let (last, rename) = match tree {
        UseTree::Path(step) => {
            path.push(step.ident.unraw().to_string());
            return flatten(&step.tree, path, reach, imports);
        }
        UseTree::Group(group) => {
            return group.items.iter().for_each(|tree| flatten(tree, path.clone(), reach, imports));
        }
        UseTree::Glob(_) => return imports.push(Import { name: None, path, reach }),
        UseTree::Name(leaf) => (&leaf.ident, None),
        UseTree::Rename(leaf) => (&leaf.ident, Some(leaf.rename.unraw().to_string())),
    };
    if last != "self" || path.is_empty() {
        path.push(last.unraw().to_string());
    }
    imports.push(Import { name: rename.or_else(|| path.last().cloned()), path, reach });
}

fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

pub(crate) fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().filter(|attribute| attribute.path().is_ident("cfg")).any(|attribute| {
        let text = attribute.meta.to_token_stream().to_string().replace(' ', "");
        text == "cfg(test)" || text.starts_with("cfg(all(test,")
    })
}

fn read<T, E: Error + Send + Sync + 'static>(path: &Path, parse: fn(&str) -> Result<T, E>) -> Result<T, GuardError> {
    parse(&fs::read_to_string(path).map_err(at(path))?).map_err(at(path))
}

fn at<E: Into<Box<dyn Error + Send + Sync>>>(path: &Path) -> impl FnOnce(E) -> GuardError {
    move |cause| GuardError::Source { path: path.to_owned(), cause: cause.into() }
}
