//! Boundaries that the compiler does not enforce: only the store knows etcd, and core state has one writer.

use super::modules::{Crate, Target, is_excluded};
use super::repository::{assert_none, files, parse, root};
use std::collections::BTreeSet;
use syn::visit::{self, Visit};

/// The adapter, managed etcd, and the client that selects the adapter.
const ETCD_ADAPTER: [&str; 3] = ["store::etcd", "store::managed", "store::client"];

/// The commands and checks that exist only for etcd: the v2 keyspace, `init` and `join`, `primacy etcd`, the restarts of
/// managed etcd in `primacy rotate`, and the doctor's facts.
const ONLY_FOR_ETCD: [&str; 6] =
    ["store::adoption", "setup", "cli::join", "cli::etcd", "cli::rotate::hosts", "doctor::collect"];

#[test]
fn only_the_adapter_names_the_types_of_etcd() {
    let is_in = |module: &[String], parents: &[&str]| {
        parents.iter().any(|parent| (module.join("::") + "::").starts_with(&format!("{parent}::")))
    };
    let references = Crate::load_agent().references();
    let uses = references.iter().filter_map(|it| match &it.to {
        Target::External(name) if name == "primacy_etcd" => Some((it, is_in(&it.from, &ETCD_ADAPTER[..2]))),
        Target::Local(to) if is_in(to, &["store::etcd"]) => {
            Some((it, is_in(&it.from, &ETCD_ADAPTER) || is_in(&it.from, &ONLY_FOR_ETCD)))
        }
        _ => None,
    });
    let (allowed, others): (Vec<_>, Vec<_>) = uses.partition(|(_, is_allowed)| *is_allowed);
    assert!(
        allowed.iter().any(|(it, _)| it.from[0] == "cli"),
        "`primacy etcd` does not use the adapter; update this test"
    );
    let others = others.iter().map(|(it, _)| format!("{} uses {}", it.from.join("::"), it.item));
    assert_none("use StoreClient and the types of store::backend instead of etcd's", others);
}

#[test]
fn core_state_is_written_only_by_its_component() {
    let sources = files("rs").into_iter().filter(|path| path.starts_with(root().join("core/src/state")));
    let items: Vec<_> = sources.flat_map(|path| parse(&path).items).collect();
    assert_none("components in core/src/state must keep their state private", leaks(&items));
}

#[test]
fn detects_visible_fields_and_mutable_access() {
    let source = "struct State { pub a: a::A }
        struct A { private: u8, pub(crate) visible: u8 }
        struct Record { pub field: u8 }
        impl A {
            fn inner(&mut self) -> &mut u8 {}
            pub fn get(&mut self) -> &Record {}
            pub(crate) fn get_mut(&mut self) -> Option<&mut Record> {}
        }";
    let items = syn::parse_file(source).unwrap().items;
    assert_eq!(leaks(&items), ["field A::visible is not private", "fn get_mut returns a mutable reference"]);
}

/// The ways in which code outside a component could write its state.
///
/// The components are the field types of `State`. Other structs are plain records, which may have visible fields
/// because no component hands them out by mutable reference.
fn leaks(items: &[syn::Item]) -> Vec<String> {
    let structs =
        || items.iter().filter_map(|item| if let syn::Item::Struct(it) = item { Some(it) } else { None });
    let state = structs().find(|it| it.ident == "State").expect("core/src/state defines no struct State");
    let type_name = |field: &syn::Field| match &field.ty {
        syn::Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()),
        _ => None,
    };
    let components: BTreeSet<_> = state.fields.iter().map(type_name).collect();
    let mut leaks = Leaks::default();
    for component in components {
        let Some(component) = structs().find(|it| Some(it.ident.to_string()) == component) else {
            leaks.0.push(format!(
                "{} in State is not a struct of core/src/state",
                component.unwrap_or("a field".into())
            ));
            continue;
        };
        for (index, field) in component.fields.iter().enumerate().filter(|(_, field)| is_visible(&field.vis))
        {
            let name = field.ident.as_ref().map_or(index.to_string(), ToString::to_string);
            leaks.0.push(format!("field {}::{name} is not private", component.ident));
        }
    }
    items.iter().for_each(|item| leaks.visit_item(item));
    leaks.0
}

fn is_visible(visibility: &syn::Visibility) -> bool {
    !matches!(visibility, syn::Visibility::Inherited)
}

#[derive(Default)]
struct Leaks(Vec<String>);

impl Leaks {
    fn check(
        &mut self,
        attributes: &[syn::Attribute],
        visibility: &syn::Visibility,
        signature: &syn::Signature,
    ) {
        let mut output = HasMutableReference(false);
        output.visit_return_type(&signature.output);
        if output.0 && is_visible(visibility) && !is_excluded(attributes) {
            self.0.push(format!("fn {} returns a mutable reference", signature.ident));
        }
    }
}

impl Visit<'_> for Leaks {
    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.check(&function.attrs, &function.vis, &function.sig);
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        self.check(&method.attrs, &method.vis, &method.sig);
    }
}

struct HasMutableReference(bool);

impl Visit<'_> for HasMutableReference {
    fn visit_type_reference(&mut self, reference: &syn::TypeReference) {
        self.0 |= reference.mutability.is_some();
        visit::visit_type_reference(self, reference);
    }
}
