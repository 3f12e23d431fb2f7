//! Reads the fields and methods of the abstract model from its Rust source.

use anyhow::{Context, Result, bail};
use std::fmt;
use syn::{FnArg, ImplItem, ImplItemFn, Item, Pat, Type, Visibility};

/// The type of a field or a parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Sort {
    Bool,
    Natural,
    Member,
    Members,
    Wal,
    PerMember(Box<Sort>),
}

impl Sort {
    fn of(written: &Type) -> Result<Sort> {
        let name = match written {
            Type::Array(array) => return Ok(Sort::PerMember(Box::new(Sort::of(&array.elem)?))),
            Type::Reference(reference) => return Sort::of(&reference.elem),
            Type::Path(path) => path.path.require_ident()?.to_string(),
            _ => bail!("unsupported type"),
        };
        Ok(match name.as_str() {
            "bool" => Sort::Bool,
            "Count" | "Epoch" | "Time" => Sort::Natural,
            "Member" => Sort::Member,
            "Members" => Sort::Members,
            "Wal" => Sort::Wal,
            _ => bail!("unsupported type {name}"),
        })
    }

    /// The term for Rust's `Default`.
    pub(super) fn default_term(&self) -> String {
        match self {
            Sort::Bool => "false".into(),
            Sort::Natural => "0".into(),
            Sort::PerMember(element) => format!("((as const {self}) {})", element.default_term()),
            Sort::Member | Sort::Members | Sort::Wal => format!("default-{self}"),
        }
    }
}

/// The name in SMT-LIB.
impl fmt::Display for Sort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sort::Natural => f.write_str("Int"),
            Sort::PerMember(element) => write!(f, "(Array Member {element})"),
            Sort::Bool | Sort::Member | Sort::Members | Sort::Wal => write!(f, "{self:?}"),
        }
    }
}

pub(super) struct Method {
    pub name: String,
    pub parameters: Vec<(String, Sort)>,
    pub body: syn::Block,
    is_step: bool,
}

impl Method {
    fn of(function: ImplItemFn) -> Result<Method> {
        let name = function.sig.ident.to_string();
        let mut parameters = Vec::new();
        for input in &function.sig.inputs {
            if let FnArg::Typed(typed) = input {
                parameters.push((variable(&typed.pat)?, Sort::of(&typed.ty).context(name.clone())?));
            }
        }
        let mutates = function.sig.receiver().is_some_and(|receiver| receiver.mutability.is_some());
        let is_step = mutates && !matches!(function.vis, Visibility::Inherited);
        Ok(Method { name, parameters, body: function.block, is_step })
    }
}

/// The name that a pattern binds.
pub(super) fn variable(pattern: &Pat) -> Result<String> {
    match pattern {
        Pat::Ident(name) if name.mutability.is_none() && name.subpat.is_none() => Ok(name.ident.to_string()),
        _ => bail!("unsupported pattern; bind one immutable variable"),
    }
}

#[derive(Default)]
pub(super) struct Source {
    pub fields: Vec<(String, Sort)>,
    methods: Vec<Method>,
}

impl Source {
    pub(super) fn parse(text: &str) -> Result<Source> {
        let mut source = Source::default();
        for item in syn::parse_file(text)?.items {
            match item {
                Item::Struct(state) => {
                    for field in state.fields {
                        let name = field.ident.context("unnamed field")?.to_string();
                        if name != "broken" {
                            source.fields.push((name.clone(), Sort::of(&field.ty).context(name)?));
                        }
                    }
                }
                Item::Impl(block) if block.trait_.is_none() => {
                    for item in block.items {
                        let ImplItem::Fn(function) = item else { bail!("unsupported item; use a method") };
                        source.methods.push(Method::of(function)?);
                    }
                }
                Item::Use(_) => {}
                _ => bail!("unsupported item; use a method"),
            }
        }
        Ok(source)
    }

    pub(super) fn method(&self, name: &str) -> Result<&Method> {
        let found = self.methods.iter().find(|method| method.name == name);
        found.with_context(|| format!("the model has no method {name}"))
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Method> {
        self.methods.iter().filter(|method| method.is_step)
    }
}

/// The model that the simulator executes, as one file.
pub(super) fn text() -> String {
    primacy_sim::spec::SOURCES.concat().replace("//!", "//")
}
