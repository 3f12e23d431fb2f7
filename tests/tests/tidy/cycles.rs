//! No crate has an import cycle between its modules.
//!
//! At every level of the module tree, each child counts as one unit together with all its descendants, and the units
//! must not depend on each other in a loop. The parent's own code is a further unit. A parent and a child may refer to
//! each other directly, as when a type's methods are spread over child modules.

use super::modules::{Crate, Reference, Target};
use super::repository::{assert_none, files, name};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The unit that stands for a parent module's own code.
const PARENT: &str = "self";

/// The dependencies between the units of one level, each with the references that cause it.
type Graph = BTreeMap<(String, String), BTreeSet<String>>;

#[test]
fn modules_have_no_import_cycles() {
    let roots =
        files("rs").into_iter().filter(|path| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs"));
    let report = |root: std::path::PathBuf| {
        cycles(&Crate::load(&root)).into_iter().map(move |cycle| format!("{}: {cycle}", name(&root)))
    };
    assert_none("import cycles; move the shared items to a module below both users", roots.flat_map(report));
}

#[test]
fn detects_cycles_however_the_import_is_written() {
    let count =
        |source: &str| cycles(&Crate::from_syntax(&syn::parse_file(source).unwrap(), Path::new(""))).len();
    let with_b = |b: &str| count(&format!("pub use a::A; mod a {{ use crate::b::B; }} mod b {{ {b} }}"));
    for cyclic in [
        "use crate::a::A;",
        "use crate::{A as C};",
        "use super::*; fn f(_: A) {}",
        "fn f() { super::a::g() }",
        "fn f() { assert!(x, crate::a::g()) }",
        "mod deep { use crate::a::{self}; }",
    ] {
        assert_eq!(with_b(cyclic), 1, "{cyclic}");
    }
    for acyclic in ["", "#[cfg(test)] mod tests { use crate::A; }", "pub(in crate::a) fn f(a: u8) { a; }"] {
        assert_eq!(with_b(acyclic), 0, "{acyclic}");
    }
    assert_eq!(count("mod p { mod a { use super::b::B; } mod b { use super::a::A; } }"), 1);
    assert_eq!(count("use a::A; struct P; mod a { use super::P; }"), 0);
    assert_eq!(count("use a::A; struct P; mod a { use super::b::B; } mod b { use super::P; }"), 1);
}

/// Describes each cycle of the crate.
fn cycles(tree: &Crate) -> Vec<String> {
    let mut levels = BTreeMap::<String, Graph>::new();
    for Reference { from, to, item } in tree.references() {
        let Target::Local(to) = to else { continue };
        let shared = from.iter().zip(&to).take_while(|(one, other)| one == other).count();
        let unit = |path: &[String]| path.get(shared).map_or(PARENT, String::as_str).to_owned();
        if from != to {
            let graph = levels.entry(from[..shared].join("::")).or_default();
            let reference = format!("{} uses {}::{item}", from.join("::"), to.join("::"));
            graph.entry((unit(&from), unit(&to))).or_default().insert(reference);
        }
    }
    let mut cycles = Vec::new();
    for (level, mut graph) in levels {
        let edges: BTreeSet<_> = graph.keys().cloned().collect();
        graph.retain(|(from, to), _| from != PARENT || !edges.contains(&(to.clone(), from.clone())));
        let in_cycle = graph.iter().filter(|((from, to), _)| reachable(&graph, to).contains(from.as_str()));
        let lines: String = in_cycle
            .map(|((from, to), references)| {
                let examples: Vec<_> = references.iter().take(3).map(String::as_str).collect();
                format!("\n  {from} -> {to} ({}): {}", references.len(), examples.join(", "))
            })
            .collect();
        if !lines.is_empty() {
            cycles.push(format!("within crate::{level}{lines}"));
        }
    }
    cycles
}

/// The units that `start` depends on, directly or indirectly.
fn reachable<'a>(graph: &'a Graph, start: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(unit) = pending.pop() {
        let next = graph.keys().filter(|(from, _)| from == unit).map(|(_, to)| to.as_str());
        pending.extend(next.filter(|to| reached.insert(*to)));
    }
    reached
}
