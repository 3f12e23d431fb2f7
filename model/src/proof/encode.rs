//! Translates steps and predicates of the model into SMT-LIB. Any Rust that is not handled here is an error.

use super::source::{Method, Sort, Source, variable};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use syn::{BinOp, Block, Expr, ExprCall, ExprLit, ExprMethodCall, Lit, Stmt, UnOp};

/// The term for each variable or field.
type Terms = BTreeMap<String, String>;

/// The members and WAL records that a query ranges over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Domain {
    Unbounded,
    Bounded,
}

/// A query under construction, and the state after the steps that it has so far.
pub(super) struct Encoder<'a> {
    source: &'a Source,
    domain: Domain,
    pub script: String,
    state: Terms,
    /// The name and the term of each condition of those steps. They are not asserted yet.
    pub conditions: Vec<(String, String)>,
    symbols: usize,
}

impl<'a> Encoder<'a> {
    /// Begins in the initial state.
    pub(super) fn new(source: &'a Source, domain: Domain) -> Encoder<'a> {
        let script = match domain {
            Domain::Bounded => include_str!("bounded.smt2"),
            Domain::Unbounded => concat!(
                include_str!("unbounded.smt2"),
                include_str!("counting.smt2"),
                include_str!("axioms.smt2")
            ),
        };
        let state = source.fields.iter().map(|(name, sort)| (name.clone(), sort.default_term())).collect();
        Encoder { source, domain, script: script.into(), state, conditions: Vec::new(), symbols: 0 }
    }

    /// Continues from an arbitrary state.
    pub(super) fn forget_state(&mut self) -> Result<()> {
        for (name, sort) in &self.source.fields {
            let term = self.declare(name, sort)?;
            self.state.insert(name.clone(), term);
        }
        Ok(())
    }

    /// Applies a step with arbitrary arguments, and returns their symbols.
    pub(super) fn step(&mut self, step: &Method) -> Result<Vec<String>> {
        let arguments = step.parameters.iter().map(|(name, sort)| self.declare(name, sort));
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        self.execute(&step.body, bind(step, arguments.clone()), "true").context(step.name.clone())?;
        Ok(arguments)
    }

    /// The term for a Rust expression about the current state.
    pub(super) fn predicate(&mut self, expression: &str) -> Result<String> {
        self.term(&syn::parse_str(expression)?, &Terms::new())
    }

    /// The terms that a method without parameters joins with `&&`.
    pub(super) fn clauses(&mut self, method: &str) -> Result<Vec<String>> {
        let (mut scope, mut clauses) = (Terms::new(), Vec::new());
        let mut rest = self.result(&self.source.method(method)?.body, &mut scope)?;
        while let Expr::Binary(syn::ExprBinary { left, op: BinOp::And(_), right, .. }) = rest {
            clauses.insert(0, self.term(right, &scope)?);
            rest = left;
        }
        clauses.insert(0, self.term(rest, &scope)?);
        Ok(clauses)
    }

    pub(super) fn assert(&mut self, term: &str) {
        self.script += &format!("(assert {term})\n");
    }

    /// Asserts the conditions whose names satisfy `is_kept`.
    pub(super) fn assert_conditions(&mut self, is_kept: impl Fn(&str) -> bool) {
        for (_, term) in std::mem::take(&mut self.conditions).iter().filter(|(name, _)| is_kept(name)) {
            self.assert(term);
        }
    }

    fn symbol(&mut self, name: &str) -> String {
        self.symbols += 1;
        format!("{name}.{}", self.symbols)
    }

    fn declare(&mut self, name: &str, sort: &Sort) -> Result<String> {
        let symbol = self.symbol(name);
        self.script += &format!("(declare-const {symbol} {sort})\n");
        let in_range = self.in_range(&symbol, sort)?;
        self.assert(&in_range);
        Ok(symbol)
    }

    /// No number is negative. Steps preserve this, because subtraction is not supported.
    fn in_range(&mut self, term: &str, sort: &Sort) -> Result<String> {
        match sort {
            Sort::Natural => Ok(format!("(>= {term} 0)")),
            Sort::PerMember(element) => {
                self.quantify("all", &|this, m| this.in_range(&format!("(select {term} {m})"), element))
            }
            Sort::Bool | Sort::Member | Sort::Members | Sort::Wal => Ok("true".into()),
        }
    }

    /// Executes statements that are reached only if `guard` holds.
    fn execute(&mut self, block: &Block, mut scope: Terms, guard: &str) -> Result<()> {
        block.stmts.iter().try_for_each(|statement| match statement {
            Stmt::Expr(effect, _) => self.effect(effect, &scope, guard),
            _ => self.bind_local(statement, &mut scope),
        })
    }

    fn effect(&mut self, effect: &Expr, scope: &Terms, guard: &str) -> Result<()> {
        match effect {
            Expr::Assign(assignment) => {
                let value = self.term(&assignment.right, scope)?;
                self.assign(&assignment.left, &value, scope, guard)
            }
            Expr::Binary(sum) if matches!(sum.op, BinOp::AddAssign(_)) => {
                let value = self.apply("+", [&*sum.left, &sum.right], scope)?;
                self.assign(&sum.left, &value, scope, guard)
            }
            Expr::If(choice) => {
                let test = self.term(&choice.cond, scope)?;
                self.execute(&choice.then_branch, scope.clone(), &format!("(and {guard} {test})"))?;
                let Some((_, otherwise)) = &choice.else_branch else { return Ok(()) };
                self.effect(otherwise, scope, &format!("(and {guard} (not {test}))"))
            }
            Expr::Block(inner) => self.execute(&inner.block, scope.clone(), guard),
            Expr::MethodCall(call) if call.method == "rule" || call.method == "assume" => {
                let [Expr::Lit(ExprLit { lit: Lit::Str(name), .. }), holds] = Vec::from_iter(&call.args)[..]
                else {
                    bail!("a condition needs a literal name and an expression")
                };
                let holds = self.term(holds, scope)?;
                self.conditions.push((name.value(), format!("(=> {guard} {holds})")));
                Ok(())
            }
            Expr::MethodCall(call) if is_self(&call.receiver) => {
                let (method, scope) = self.callee(call, scope)?;
                self.execute(&method.body, scope, guard).context(method.name.clone())
            }
            _ => bail!("unsupported statement"),
        }
    }

    fn assign(&mut self, place: &Expr, value: &str, scope: &Terms, guard: &str) -> Result<()> {
        if let Expr::Index(entry) = place {
            let (array, index) = (self.term(&entry.expr, scope)?, self.term(&entry.index, scope)?);
            return self.assign(&entry.expr, &format!("(store {array} {index} {value})"), scope, guard);
        }
        let (name, sort) = self.field(place)?;
        let (symbol, old) = (self.symbol(name), &self.state[name]);
        self.script += &format!("(declare-const {symbol} {sort})\n");
        self.assert(&format!("(= {symbol} (ite {guard} {value} {old}))"));
        self.state.insert(name.clone(), symbol);
        Ok(())
    }

    fn bind_local(&mut self, statement: &Stmt, scope: &mut Terms) -> Result<()> {
        let Stmt::Local(local) = statement else { bail!("unsupported statement") };
        let value = self.term(&local.init.as_ref().context("a variable has no value")?.expr, scope)?;
        scope.insert(variable(&local.pat)?, value);
        Ok(())
    }

    /// Binds the variables of a block, and returns its last expression.
    fn result<'b>(&mut self, block: &'b Block, scope: &mut Terms) -> Result<&'b Expr> {
        let [locals @ .., Stmt::Expr(last, None)] = &block.stmts[..] else { bail!("a block has no value") };
        locals.iter().try_for_each(|local| self.bind_local(local, scope))?;
        Ok(last)
    }

    fn value(&mut self, block: &Block, mut scope: Terms) -> Result<String> {
        let last = self.result(block, &mut scope)?;
        self.term(last, &scope)
    }

    fn term(&mut self, expression: &Expr, scope: &Terms) -> Result<String> {
        match expression {
            Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => Ok(number.base10_digits().into()),
            Expr::Lit(ExprLit { lit: Lit::Bool(truth), .. }) => Ok(truth.value.to_string()),
            Expr::Path(path) => {
                let name = path.path.require_ident()?.to_string();
                scope.get(&name).cloned().with_context(|| format!("unknown variable {name}"))
            }
            Expr::Field(_) => Ok(self.state[&self.field(expression)?.0].clone()),
            Expr::Index(entry) => self.apply("select", [&*entry.expr, &entry.index], scope),
            Expr::Paren(inner) => self.term(&inner.expr, scope),
            Expr::Reference(inner) if inner.mutability.is_none() => self.term(&inner.expr, scope),
            Expr::Block(inner) => self.value(&inner.block, scope.clone()),
            Expr::Unary(not) if matches!(not.op, UnOp::Not(_)) => self.apply("not", [&*not.expr], scope),
            Expr::Binary(binary) => self.apply(operator(binary.op)?, [&*binary.left, &binary.right], scope),
            Expr::If(choice) => {
                let (_, otherwise) = choice.else_branch.as_ref().context("an `if` has no value")?;
                let (test, otherwise) = (self.term(&choice.cond, scope)?, self.term(otherwise, scope)?);
                Ok(format!("(ite {test} {} {otherwise})", self.value(&choice.then_branch, scope.clone())?))
            }
            Expr::Repeat(array) => {
                let element = self.term(&array.expr, scope)?;
                let sort = [Sort::Bool, Sort::Natural].into_iter().find(|it| it.default_term() == element);
                Ok(Sort::PerMember(Box::new(sort.context("fill an array with 0 or false")?)).default_term())
            }
            Expr::MethodCall(call) if is_self(&call.receiver) => {
                let (method, scope) = self.callee(call, scope)?;
                self.value(&method.body, scope).context(method.name.clone())
            }
            Expr::MethodCall(call) if call.method == "clone" => self.term(&call.receiver, scope),
            Expr::MethodCall(call) => {
                self.apply(&call.method.to_string(), [&*call.receiver].into_iter().chain(&call.args), scope)
            }
            Expr::Call(call) => self.function(call, scope),
            _ => bail!("unsupported expression"),
        }
    }

    fn apply<'e>(
        &mut self,
        function: &str,
        arguments: impl IntoIterator<Item = &'e Expr>,
        scope: &Terms,
    ) -> Result<String> {
        let terms = arguments.into_iter().map(|argument| self.term(argument, scope));
        Ok(format!("({function} {})", terms.collect::<Result<Vec<_>>>()?.join(" ")))
    }

    fn function(&mut self, call: &ExprCall, scope: &Terms) -> Result<String> {
        let Expr::Path(path) = &*call.func else { bail!("unsupported call") };
        let name = Vec::from_iter(path.path.segments.iter().map(|part| part.ident.to_string())).join("::");
        match call.args.first() {
            None if name == "Wal::empty" => Ok(Sort::Wal.default_term()),
            None if name == "Members::default" => Ok(Sort::Members.default_term()),
            Some(member) if name == "Members::only" => self.apply("only", [member], scope),
            Some(Expr::Closure(closure)) => {
                let bound = variable(closure.inputs.first().context("a closure has no parameter")?)?;
                self.quantify(&name, &|this, value| {
                    let mut scope = scope.clone();
                    scope.insert(bound.clone(), value);
                    this.term(&closure.body, &scope)
                })
            }
            _ => bail!("unsupported function {name}"),
        }
    }

    fn quantify(&mut self, name: &str, body: &dyn Fn(&mut Self, String) -> Result<String>) -> Result<String> {
        let (quantifier, sort, connective, bits) = match name {
            "all" => ("forall", Sort::Member, "and", 2),
            "any_set" => ("exists", Sort::Members, "or", 4),
            _ => bail!("unsupported function {name}"),
        };
        if self.domain == Domain::Bounded {
            let cases = (0..1 << bits).map(|value| body(self, format!("(_ bv{value} {bits})")));
            return Ok(format!("({connective} {})", cases.collect::<Result<Vec<_>>>()?.join(" ")));
        }
        let symbol = self.symbol("x");
        Ok(format!("({quantifier} (({symbol} {sort})) {})", body(self, symbol.clone())?))
    }

    fn callee(&mut self, call: &ExprMethodCall, scope: &Terms) -> Result<(&'a Method, Terms)> {
        let method = self.source.method(&call.method.to_string())?;
        let arguments = call.args.iter().map(|argument| self.term(argument, scope));
        Ok((method, bind(method, arguments.collect::<Result<_>>()?)))
    }

    fn field(&self, place: &Expr) -> Result<&'a (String, Sort)> {
        let Expr::Field(syn::ExprField { base, member: syn::Member::Named(name), .. }) = place else {
            bail!("unsupported place; use a field of the model")
        };
        let field = self.source.fields.iter().find(|(known, _)| name == known && is_self(base));
        field.with_context(|| format!("the model has no field {name}"))
    }
}

fn bind(method: &Method, arguments: Vec<String>) -> Terms {
    method.parameters.iter().map(|(name, _)| name.clone()).zip(arguments).collect()
}

fn is_self(expression: &Expr) -> bool {
    matches!(expression, Expr::Path(path) if path.path.is_ident("self"))
}

fn operator(operator: BinOp) -> Result<&'static str> {
    Ok(match operator {
        BinOp::Add(_) => "+",
        BinOp::And(_) => "and",
        BinOp::Or(_) => "or",
        BinOp::Eq(_) => "=",
        BinOp::Ne(_) => "distinct",
        BinOp::Lt(_) => "<",
        BinOp::Le(_) => "<=",
        BinOp::Gt(_) => ">",
        BinOp::Ge(_) => ">=",
        _ => bail!("unsupported operator"),
    })
}
