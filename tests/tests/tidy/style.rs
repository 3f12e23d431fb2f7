//! Rules that keep the agent's code easy to read.

use super::repository::{assert_none, files, name, parse, read};
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{Expr, Pat};

/// rustfmt's `max_width`. It leaves a whole expression unformatted if one of its lines cannot be made to fit.
const COLUMNS: usize = 110;

/// The code that deletes or replaces data directories, and the code that starts it.
const NARROW: [&str; 10] = [
    "agent/postgres/src/major/",
    "agent/features/src/backup/",
    "agent/features/src/procedure/",
    "agent/src/cli/backup/",
    "agent/src/cli/procedure",
    "agent/src/cli/standby_cluster",
    "agent/src/cli/upgrade_postgres",
    "agent/src/daemon/",
    "core/src/policy/procedure/",
    "core/src/policy/site_change/",
];

#[test]
fn a_statement_of_the_agent_binds_one_value() {
    let mut found = Vec::new();
    for path in files("rs").iter().filter(|path| name(path).starts_with("agent/")) {
        for line in tuple_assignments(&parse(path)) {
            found.push(format!("{}:{line}", name(path)));
        }
    }
    assert_none("write one statement for each of these values", found);
}

#[test]
fn lines_fit_where_data_can_be_destroyed() {
    let mut found = Vec::new();
    for path in files("rs").iter().filter(|path| NARROW.iter().any(|dir| name(path).starts_with(dir))) {
        for (index, line) in read(path).lines().enumerate() {
            let is_table_row = line.starts_with("//! |");
            if line.chars().count() > COLUMNS && !is_table_row {
                found.push(format!("{}:{}", name(path), index + 1));
            }
        }
    }
    assert_none(&format!("break these lines of more than {COLUMNS} columns"), found);
}

#[test]
fn finds_tuple_assignments() {
    let source = "fn f() {
        let (a, b) = (1, 2);
        (a, b) = (b, a);
        let (c, d): (u8, u8) = (1, 2);
        let (sender, receiver) = channel();
        let (Some(a), Some(b)) = (a, b) else { return };
    }";
    assert_eq!(tuple_assignments(&syn::parse_file(source).expect("valid Rust")), [2, 3, 4]);
}

/// The lines on which a tuple is built only to be taken apart.
fn tuple_assignments(file: &syn::File) -> Vec<usize> {
    let mut finder = Finder::default();
    finder.visit_file(file);
    finder.lines
}

#[derive(Default)]
struct Finder {
    lines: Vec<usize>,
}

impl Visit<'_> for Finder {
    fn visit_local(&mut self, local: &syn::Local) {
        let pattern = if let Pat::Type(typed) = &local.pat { &*typed.pat } else { &local.pat };
        if let Some(init) = &local.init
            && init.diverge.is_none()
            && matches!((pattern, &*init.expr), (Pat::Tuple(_), Expr::Tuple(_)))
        {
            self.lines.push(local.span().start().line);
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assign: &syn::ExprAssign) {
        if matches!((&*assign.left, &*assign.right), (Expr::Tuple(_), Expr::Tuple(_))) {
            self.lines.push(assign.span().start().line);
        }
        visit::visit_expr_assign(self, assign);
    }
}
