//! The proof: each invariant holds initially, is preserved by every step, and implies its properties.

use super::encode::{Domain, Encoder};
use super::query::Query;
use super::source::Source;
use anyhow::Result;
use primacy_sim::spec::is_about_wal;

/// Each invariant with its properties. The proof of one may use those before it.
const INVARIANTS: [(&str, &[&str]); 2] = [("lease", &["one_writer", "fencing"]), ("wal", &["durability"])];

/// The proof from the conditions that satisfy `is_kept`.
pub(super) fn queries(source: &Source, is_kept: &dyn Fn(&str) -> bool) -> Result<Vec<Query>> {
    let (mut queries, mut known) = (vec![counting()], Vec::new());
    for (name, properties) in INVARIANTS {
        let invariant = format!("{name}_invariant");
        known.push(format!("self.{invariant}()"));
        let any_state = || -> Result<Encoder<'_>> {
            let mut encoder = Encoder::new(source, Domain::Unbounded);
            encoder.forget_state()?;
            let hypothesis = encoder.predicate(&known.join(" && "))?;
            encoder.assert(&hypothesis);
            Ok(encoder)
        };
        queries.push(theorem(
            format!("{name}/initial"),
            Encoder::new(source, Domain::Unbounded),
            &invariant,
        )?);
        for step in source.steps() {
            let mut encoder = any_state()?;
            encoder.step(step)?;
            encoder.assert_conditions(|condition| {
                is_kept(condition) && (name == "wal" || !is_about_wal(condition))
            });
            queries.push(theorem(format!("{name}/{}", step.name), encoder, &invariant)?);
        }
        for property in properties {
            queries.push(theorem(format!("{name}/{property}"), any_state()?, property)?);
        }
    }
    Ok(queries)
}

fn theorem(name: String, mut encoder: Encoder<'_>, conclusion: &str) -> Result<Query> {
    let clauses = encoder.clauses(conclusion)?;
    let scripts = clauses.iter().map(|clause| format!("{}(assert (not {clause}))\n", encoder.script));
    Ok(Query::theorem(name, scripts.collect()))
}

fn counting() -> Query {
    let script = concat!(
        include_str!("regions.smt2"),
        include_str!("counting.smt2"),
        "(assert (not (and (size-bounds A B) (pigeonhole A B C) (overlap A B C))))\n"
    );
    Query::theorem("lemma/counting".into(), vec![script.into()])
}
