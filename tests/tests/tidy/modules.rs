//! The module tree of a crate and the references between its modules.
//!
//! Names are followed through `use` declarations to the module that defines them, so a re-export does not hide a
//! dependency. Test code and the `#[doc(hidden)]` modules that support tests are left out.

use super::repository::parse;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::visit::{self, Visit};

/// A module path from the crate root, or a path as written in the source.
pub(super) type Segments = Vec<String>;

/// The module that defines a referenced item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Local(Segments),
    /// The first segment of a path that leaves the crate.
    External(String),
}

/// A use of `item` in module `from`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reference {
    pub from: Segments,
    pub to: Target,
    pub item: String,
}

#[derive(Default)]
struct Module {
    /// The names that `use` declarations introduce, with their paths.
    imports: BTreeMap<String, Segments>,
    globs: Vec<Segments>,
    /// Every path in the module's code, and whether it is part of a re-export.
    paths: Vec<(Segments, bool)>,
}

#[derive(Default)]
pub(super) struct Crate(BTreeMap<Segments, Module>);

impl Crate {
    /// Loads the crate whose root file is `root`.
    pub(super) fn load(root: &Path) -> Crate {
        Crate::from_syntax(&parse(root), root.parent().expect("a crate root is in a directory"))
    }

    pub(super) fn from_syntax(root: &syn::File, directory: &Path) -> Crate {
        let mut tree = Crate::default();
        tree.add(Vec::new(), &root.items, directory);
        tree
    }

    fn add(&mut self, path: Segments, items: &[syn::Item], directory: &Path) {
        let mut module = Module::default();
        for item in items {
            let syn::Item::Mod(child) = item else {
                module.visit_item(item);
                continue;
            };
            if is_excluded(&child.attrs) {
                continue;
            }
            let name = child.ident.to_string();
            let (directory, path) = (directory.join(&name), [&path[..], &[name]].concat());
            match &child.content {
                Some((_, items)) => self.add(path, items, &directory),
                None => {
                    let file = [directory.with_extension("rs"), directory.join("mod.rs")]
                        .into_iter()
                        .find(|it| it.exists());
                    let file = file.unwrap_or_else(|| panic!("no file for module {}", directory.display()));
                    self.add(path, &parse(&file).items, &directory);
                }
            }
        }
        self.0.insert(path, module);
    }

    /// All references, except a module's re-exports of its own descendants.
    pub(super) fn references(&self) -> BTreeSet<Reference> {
        let mut references = BTreeSet::new();
        for (from, module) in &self.0 {
            for (path, is_reexport) in &module.paths {
                let Some(to) = self.resolve(from, path, 0) else { continue };
                if !(*is_reexport && matches!(&to, Target::Local(to) if to.starts_with(from))) {
                    references.insert(Reference {
                        from: from.clone(),
                        to,
                        item: path[path.len() - 1].clone(),
                    });
                }
            }
        }
        references
    }

    /// Finds the module that defines `path`, as written in module `from`.
    fn resolve(&self, from: &[String], path: &[String], depth: usize) -> Option<Target> {
        let mut current = from.to_vec();
        for (index, segment) in path.iter().enumerate() {
            match segment.as_str() {
                "crate" => current.clear(),
                "super" => drop(current.pop()),
                "self" => {}
                _ if self.0.contains_key(&[&current[..], &path[index..=index]].concat()) => {
                    current.push(segment.clone())
                }
                _ => {
                    // The depth limit ends imports that refer to themselves, such as `use serde::serde`.
                    return match self.import(&current, segment, depth).filter(|_| depth < 16) {
                        Some((module, imported)) => {
                            self.resolve(&module, &[imported, &path[index + 1..]].concat(), depth + 1)
                        }
                        None if index == 0 => Some(Target::External(segment.clone())),
                        None => Some(Target::Local(current)),
                    };
                }
            }
        }
        Some(Target::Local(current))
    }

    /// The `use` declaration that introduces `name` in `module`, directly or through a glob: its module and its path.
    fn import(&self, module: &[String], name: &str, depth: usize) -> Option<(Segments, &[String])> {
        let Module { imports, globs, .. } = self.0.get(module)?;
        let direct = imports.get(name).map(|path| (module.to_vec(), &path[..]));
        // Globs are followed only near the start of a lookup, which keeps mutual globs from recursing.
        let through_glob = |glob: &Segments| match self.resolve(module, glob, depth + 8)? {
            Target::Local(source) => Some((source.clone(), &self.0.get(&source)?.imports.get(name)?[..])),
            Target::External(_) => None,
        };
        direct.or_else(|| globs.iter().filter(|_| depth < 8).find_map(through_glob))
    }
}

/// Whether the attributes mark code for tests.
pub(super) fn is_excluded(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok()).any(|list| {
        let arguments = list.tokens.to_string();
        let test_only =
            arguments == "test" || arguments.starts_with("all (test") || arguments.starts_with("all(test");
        (list.path.is_ident("cfg") && test_only) || (list.path.is_ident("doc") && arguments == "hidden")
    })
}

impl Module {
    fn add_use(&mut self, prefix: &[String], tree: &syn::UseTree, is_reexport: bool) {
        let with = |ident: &syn::Ident| match ident == "self" && !prefix.is_empty() {
            true => prefix.to_vec(),
            false => [prefix, &[ident.to_string()]].concat(),
        };
        let (path, rename) = match tree {
            syn::UseTree::Path(path) => return self.add_use(&with(&path.ident), &path.tree, is_reexport),
            syn::UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_use(prefix, tree, is_reexport));
            }
            syn::UseTree::Glob(_) => {
                self.globs.push(prefix.to_vec());
                return self.paths.push((prefix.to_vec(), is_reexport));
            }
            syn::UseTree::Name(name) => (with(&name.ident), None),
            syn::UseTree::Rename(rename) => (with(&rename.ident), Some(rename.rename.to_string())),
        };
        self.imports.insert(rename.unwrap_or_else(|| path[path.len() - 1].clone()), path.clone());
        self.paths.push((path, is_reexport));
    }

    /// Records a path in code. A single lower-case name is usually a variable, which may share a module's name.
    fn add_path(&mut self, path: Segments) {
        if path.len() > 1 || path.first().is_some_and(|name| name.starts_with(char::is_uppercase)) {
            self.paths.push((path, false));
        }
    }

    /// Records the paths in a macro's arguments, which syn leaves unparsed.
    fn add_tokens(&mut self, tokens: TokenStream) {
        let (mut path, mut colons) = (Vec::new(), 0);
        for token in tokens {
            if matches!(&token, TokenTree::Punct(punct) if punct.as_char() == ':') {
                colons += 1;
                continue;
            }
            if std::mem::take(&mut colons) != 2 {
                self.add_path(std::mem::take(&mut path));
            }
            match token {
                TokenTree::Ident(ident) => path.push(ident.to_string()),
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                _ => {}
            }
        }
        self.add_path(path);
    }
}

impl Visit<'_> for Module {
    fn visit_item(&mut self, item: &syn::Item) {
        use syn::Item::{Const, Enum, Fn, Impl, Static, Struct, Type, Use};
        let attributes = match item {
            Const(syn::ItemConst { attrs, .. })
            | Enum(syn::ItemEnum { attrs, .. })
            | Fn(syn::ItemFn { attrs, .. })
            | Impl(syn::ItemImpl { attrs, .. })
            | Static(syn::ItemStatic { attrs, .. })
            | Struct(syn::ItemStruct { attrs, .. })
            | Type(syn::ItemType { attrs, .. })
            | Use(syn::ItemUse { attrs, .. }) => &attrs[..],
            _ => &[],
        };
        if !is_excluded(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        if !is_excluded(&method.attrs) {
            visit::visit_impl_item_fn(self, method);
        }
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_use(&[], &item.tree, !matches!(item.vis, syn::Visibility::Inherited));
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.add_tokens(call.tokens.clone());
    }

    // The path in `pub(in path)` is not a dependency.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}
