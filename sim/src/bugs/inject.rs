//! Locates the edits of bugs in the sources, and rewrites the edited functions to select a bug at run time.

use super::definition::{Bug, Edit};
use super::repository;
use super::tokens::{Pattern, Tokens};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use syn::spanned::Spanned;

/// The source directories in which functions can be edited.
pub(super) const DIRECTORIES: [&str; 4] = ["core/src", "agent/driver/src", "sim/src", "model/src"];

/// The start of the condition that selects an edited body. The bug's name and `")` follow.
pub(super) const SELECTOR: &str = "if crate::injected_bug::is_active(\"";

struct Function {
    file: PathBuf,
    /// The type of the enclosing `impl`, the enclosing trait, or the enclosing module.
    owner: String,
    name: String,
    /// The position of the body in the file, in bytes, including its braces.
    range: Range<usize>,
    body: String,
    tokens: Tokens,
    is_const: bool,
    /// Whether the function returns `impl Iterator`. Its original and edited bodies then differ in type.
    returns_iterator: bool,
}

/// The parsed sources, without tests.
#[derive(Default)]
pub(super) struct Sources {
    files: BTreeMap<PathBuf, String>,
    functions: Vec<Function>,
}

/// A bug whose edits have all been located.
pub(super) struct Mutation {
    name: String,
    /// The edited bodies, by index into `Sources::functions`.
    bodies: BTreeMap<usize, String>,
}

impl Sources {
    pub(super) fn read() -> Result<Sources> {
        let (root, mut sources) = (repository::root(), Sources::default());
        for directory in DIRECTORIES.map(Path::new) {
            for file in repository::files(&root.join(directory))? {
                let skipped = file.ends_with("tests.rs");
                if !skipped && file.extension().is_some_and(|extension| extension == "rs") {
                    let file = directory.join(file);
                    let text = fs::read_to_string(root.join(&file))?;
                    sources
                        .add(&file, text)
                        .with_context(|| format!("could not parse {}", file.display()))?;
                }
            }
        }
        Ok(sources)
    }

    fn add(&mut self, file: &Path, text: String) -> Result<()> {
        let module = if file.ends_with("mod.rs") { file.parent().unwrap_or(file) } else { file };
        let module = module.file_stem().unwrap_or_default().to_string_lossy();
        let syntax = syn::parse_file(&text)?;
        let mut found = Vec::new();
        collect(&syntax.items, &module, &mut found);
        for (owner, signature, block) in found {
            let range = block.brace_token.span.join().byte_range();
            let body = text[range.clone()].to_owned();
            let output = match &signature.output {
                syn::ReturnType::Type(_, output) => &text[output.span().byte_range()],
                syn::ReturnType::Default => "",
            };
            self.functions.push(Function {
                file: file.to_owned(),
                owner,
                name: signature.ident.to_string(),
                range,
                tokens: Tokens::parse(&body)?,
                body,
                is_const: signature.constness.is_some(),
                returns_iterator: output.starts_with("impl Iterator"),
            });
        }
        self.files.insert(file.to_owned(), text);
        Ok(())
    }

    /// Applies the edits of `bug` to copies of the function bodies that they name.
    pub(super) fn mutate(&self, bug: &Bug) -> Result<Mutation> {
        let mut replacements = BTreeMap::<usize, Vec<_>>::new();
        let mut errors = Vec::new();
        for (number, edit) in (1..).zip(&bug.edits) {
            match self.locate(edit) {
                Ok((index, range)) => replacements.entry(index).or_default().push((range, &edit.replace)),
                Err(error) => errors.push(format!("edit {number}: {error}")),
            }
        }
        ensure!(errors.is_empty(), "{}", errors.join("; "));
        let mut bodies = BTreeMap::new();
        for (index, mut replacements) in replacements {
            let Function { name, body, is_const, .. } = &self.functions[index];
            ensure!(!is_const, "{name} is a const fn, which cannot select a bug at run time; edit a caller");
            replacements.sort_by_key(|(range, _)| range.start);
            let disjoint = replacements.windows(2).all(|pair| pair[0].0.end <= pair[1].0.start);
            ensure!(disjoint, "two edits of {name} overlap");
            let mut body = body.clone();
            for (range, text) in replacements.into_iter().rev() {
                body.replace_range(range, text);
            }
            syn::parse_str::<syn::Block>(&body)
                .with_context(|| format!("syntax error in the edited {name}"))?;
            bodies.insert(index, body);
        }
        Ok(Mutation { name: bug.name.clone(), bodies })
    }

    /// Finds the only occurrence of `edit.find` in the functions that `edit.function` names.
    fn locate(&self, edit: &Edit) -> Result<(usize, Range<usize>)> {
        let Edit { function: wanted, find, .. } = edit;
        let pattern = Pattern::parse(find)?;
        let (mut matches, mut elsewhere) = (Vec::new(), Vec::new());
        for (index, function) in self.functions.iter().enumerate() {
            let ranges = function.tokens.find(&pattern);
            if function.is_named(wanted) {
                matches.extend(ranges.into_iter().map(|range| (index, range)));
            } else if !ranges.is_empty() {
                elsewhere.push(function.qualified_name());
            }
        }
        let hint = match elsewhere.len() {
            1..=4 => format!(" (the tokens occur in {})", elsewhere.join(", ")),
            _ => String::new(),
        };
        let find = find.split_whitespace().collect::<Vec<_>>().join(" ");
        match (&matches[..], self.functions.iter().find(|function| function.is_named(wanted))) {
            ([only], _) => Ok(only.clone()),
            (_, None) => bail!("there is no function {wanted}{hint}"),
            ([], Some(named)) => {
                bail!("`{find}` does not occur in {wanted} ({}){hint}", named.file.display())
            }
            (several, _) => {
                let names: Vec<_> =
                    several.iter().map(|(index, _)| self.functions[*index].qualified_name()).collect();
                bail!("`{find}` occurs {} times, in {}; it must occur once", names.len(), names.join(", "))
            }
        }
    }

    /// The new text of every file that `mutations` change.
    pub(super) fn render(&self, mutations: &[Mutation]) -> BTreeMap<PathBuf, String> {
        let mut changed = BTreeMap::new();
        // Functions are in source order. Going backwards keeps the byte ranges of the remaining ones valid.
        for (index, function) in self.functions.iter().enumerate().rev() {
            let variants = mutations.iter().filter_map(|it| Some((&it.name, it.bodies.get(&index)?)));
            let body = variants.fold(function.body.clone(), |otherwise, (name, edited)| {
                if function.returns_iterator {
                    let either = "crate::injected_bug::Either";
                    format!("{{\n{SELECTOR}{name}\") {{ {either}::Left({edited}) }} else {{ {either}::Right({otherwise}) }} }}")
                } else {
                    format!("{{\n{SELECTOR}{name}\") {edited} else {otherwise} }}")
                }
            });
            if body != function.body {
                let text = changed
                    .entry(function.file.clone())
                    .or_insert_with(|| self.files[&function.file].clone());
                text.replace_range(function.range.clone(), &body);
            }
        }
        changed
    }
}

impl Function {
    fn qualified_name(&self) -> String {
        format!("{}::{}", self.owner, self.name)
    }

    fn is_named(&self, name: &str) -> bool {
        name.split_once("::")
            .map_or(name == self.name, |(owner, name)| owner == self.owner && name == self.name)
    }
}

/// Collects the owner, signature and body of each function in `items`, in source order, skipping `mod tests`.
fn collect<'a>(
    items: &'a [syn::Item],
    module: &str,
    found: &mut Vec<(String, &'a syn::Signature, &'a syn::Block)>,
) {
    for item in items {
        match item {
            syn::Item::Fn(function) => found.push((module.to_owned(), &function.sig, &function.block)),
            syn::Item::Mod(syn::ItemMod { ident, content: Some((_, items)), .. }) if ident != "tests" => {
                collect(items, &ident.to_string(), found);
            }
            syn::Item::Impl(block) => {
                let owner = match &*block.self_ty {
                    syn::Type::Path(path) => path.path.segments.last().map(|last| last.ident.to_string()),
                    _ => None,
                };
                for item in &block.items {
                    if let syn::ImplItem::Fn(method) = item {
                        found.push((
                            owner.clone().unwrap_or_else(|| module.to_owned()),
                            &method.sig,
                            &method.block,
                        ));
                    }
                }
            }
            syn::Item::Trait(definition) => {
                for item in &definition.items {
                    if let syn::TraitItem::Fn(syn::TraitItemFn { sig, default: Some(block), .. }) = item {
                        found.push((definition.ident.to_string(), sig, block));
                    }
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "fn f() -> u8 { 1 + 2 }\nimpl A { fn g() { x(); } }\nimpl B { fn g() { x(); y(); } }\n\
                          const fn c() -> u8 { 7 }\nmod tests { fn f() -> u8 { 1 } }\n";

    fn inject(bugs: &[&[(&str, &str, &str)]]) -> Result<String> {
        let mut sources = Sources::default();
        sources.add(Path::new("m.rs"), SOURCE.to_owned())?;
        let edit = |(function, find, replace): &(&str, &str, &str)| Edit {
            function: function.to_string(),
            find: find.to_string(),
            replace: replace.to_string(),
        };
        let mutations = bugs.iter().enumerate().map(|(index, edits)| {
            sources.mutate(&Bug {
                name: index.to_string(),
                edits: edits.iter().map(edit).collect(),
                ..Bug::default()
            })
        });
        Ok(sources.render(&mutations.collect::<Result<Vec<_>>>()?).into_values().collect())
    }

    #[test]
    fn bugs_in_one_function_are_alternatives() {
        let text = inject(&[&[("f", "1", "3"), ("m::f", "2", "4")], &[("f", "+", "*"), ("g", "y()", "z()")]])
            .unwrap();
        let f = format!(
            "fn f() -> u8 {{\n{SELECTOR}1\") {{ 1 * 2 }} else {{\n{SELECTOR}0\") {{ 3 + 4 }} else {{ 1 + 2 }} }} }}"
        );
        assert!(text.starts_with(&f), "{text}");
        assert!(text.contains(&format!("{SELECTOR}1\") {{ x(); z(); }} else {{ x(); y(); }}")), "{text}");
    }

    #[test]
    fn explains_why_an_edit_does_not_apply() {
        let error = |edits| inject(&[edits]).unwrap_err().to_string();
        assert_eq!(error(&[("h", "y()", "")]), "edit 1: there is no function h (the tokens occur in B::g)");
        assert_eq!(error(&[("f", "9", "")]), "edit 1: `9` does not occur in f (m.rs)");
        assert_eq!(
            error(&[("g", "x()", "")]),
            "edit 1: `x()` occurs 2 times, in A::g, B::g; it must occur once"
        );
        assert_eq!(error(&[("f", "1 +", ""), ("f", "+ 2", "")]), "two edits of f overlap");
        assert_eq!(error(&[("f", "2", "")]), "syntax error in the edited f");
        assert!(error(&[("c", "7", "8")]).contains("const fn"));
        assert!(inject(&[&[("A::g", "x()", "z()")]]).is_ok());
    }

    #[test]
    fn every_bug_applies_to_the_sources() {
        let (sources, bugs) = (Sources::read().unwrap(), super::super::definition::all().unwrap());
        let failure = |bug: &Bug| sources.mutate(bug).err().map(|error| format!("{}: {error:#}", bug.name));
        let failures: Vec<_> = bugs.iter().filter_map(failure).collect();
        assert!(failures.is_empty(), "update these files in sim/bugs:\n{}", failures.join("\n"));
    }
}
