//! Boundaries that the compiler does not enforce: only the store knows etcd, and core state has one writer.

use super::modules::is_excluded;
use super::repository::{assert_none, files, name, parse, read, root};
use std::collections::BTreeSet;
use std::path::PathBuf;
use syn::visit::{self, Visit};

/// The backend, the client that selects it, and what exists only for etcd: managed etcd, the v2 keyspace, `init` and `join`,
/// `primacy etcd`, and the doctor's facts.
const ONLY_FOR_ETCD: [&str; 11] = [
    "agent/etcd/",
    "agent/store/src/backends/",
    "agent/store/src/client.rs",
    "agent/store/src/lib.rs",
    "agent/store/src/adoption.rs",
    "agent/features/src/managed_etcd/",
    "agent/features/src/setup/",
    "agent/api/src/doctor/collect/",
    "agent/src/cli/etcd/",
    "agent/src/cli/join.rs",
    "agent/src/cli/rotate/hosts.rs",
];

#[test]
fn only_the_adapter_names_the_types_of_etcd() {
    let names_etcd = |path: &PathBuf| {
        let text = read(path);
        text.contains("use primacy_etcd") || text.contains("backends::etcd::")
    };
    let sources = files("rs").into_iter().filter(|path| path.starts_with(root().join("agent")));
    let users = sources.filter(names_etcd).map(|path| name(&path));
    let (allowed, others): (Vec<_>, Vec<_>) =
        users.partition(|file| ONLY_FOR_ETCD.iter().any(|place| file.starts_with(place)));
    assert!(
        allowed.iter().any(|file| file.starts_with("agent/src/cli/")),
        "`primacy etcd` does not use the adapter; update this test"
    );
    assert_none("use StoreClient and the types of its module backend instead of etcd's", others);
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
