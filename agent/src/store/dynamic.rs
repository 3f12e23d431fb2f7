//! The dynamic configuration: the key `config`, which stands in for `bootstrap.dcs` of every member's file. Patroni's tools
//! read and write it, too, so nothing of it is taken for right before it was judged.

use super::records::Paths;
use crate::control::pause;
use primacy_etcd::{Client, Compare, Error, Instant, Is, KeyValue, Keys, Op};
use serde_json::{Map, Value};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// The time for one request.
const PATIENCE: Duration = Duration::from_secs(2);

/// How long an agent that starts waits for the store before it goes by its own copy.
const AT_START: Duration = Duration::from_millis(700);

/// The copy of it in the run directory.
const COPY: &str = "dynamic.json";

/// Names and values.
pub type Section = Map<String, Value>;

/// It as it is in the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// What it says.
    pub section: Section,
    /// The revision of the key.
    pub revision: i64,
}

/// What somebody wants of it.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// [`patch`] it with this.
    Patch(Section),
    /// Put this in its place, if its revision is still this one.
    Replace(Section, Option<i64>),
}

/// Why it stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nobody has written one yet.
    #[error("there is no dynamic configuration yet: the first primary writes it")]
    Missing,
    /// Somebody was faster.
    #[error("somebody else has changed it meanwhile: look at it, and try again")]
    Raced,
    /// It makes no sense.
    #[error("{0}")]
    Senseless(String),
    /// It isn't known whether it was written, or it surely wasn't, as the words say.
    #[error("{0}")]
    Store(String),
}

impl Stored {
    /// Reads the value of the key; garbage, and what is no section, is none.
    pub fn of(entry: &KeyValue) -> Option<Stored> {
        let section = serde_json::from_slice(&entry.value).ok()?;
        Some(Stored { section, revision: entry.mod_revision })
    }
}

/// Patroni's way to change a configuration: null removes a name, a section is gone into, all else is replaced. What is new
/// is taken as it is, with the nulls in it.
pub fn patch(section: &mut Section, with: Section) {
    for (name, value) in with {
        match (section.get_mut(&name), value) {
            (_, Value::Null) => drop(section.shift_remove(&name)),
            (Some(Value::Object(below)), Value::Object(with)) => patch(below, with),
            (_, value) => drop(section.insert(name, value)),
        }
    }
}

/// What is there now.
///
/// # Errors
/// The store doesn't answer.
pub async fn read(client: &Client, paths: &Paths, patience: Duration) -> Result<Option<Stored>, Error> {
    let read = client.read(Keys::one(paths.mirror("config")), Instant::now() + patience).await?;
    Ok(read.entries.first().and_then(Stored::of))
}

/// Changes it, if the step from the one to the other makes sense to `judge`, and nobody else changes it meanwhile. Returns it as it is then.
///
/// # Errors
/// Says why nothing has changed, or why that isn't known.
pub async fn change<Verdict: Future<Output = Result<(), String>>>(
    client: &Client,
    paths: &Paths,
    change: Change,
    judge: impl FnOnce(Section, Section) -> Verdict,
) -> Result<Section, Refusal> {
    let failed = |error: Error| Refusal::Store(format!("the store: {error}"));
    let known = read(client, paths, PATIENCE).await.map_err(failed)?;
    // Whatever else is wrong must not keep a cluster paused.
    let ends_pause = matches!(&change, Change::Patch(with) if *with == pause::end());
    let section = match (change, &known) {
        (Change::Patch(_), None) => return Err(Refusal::Missing),
        (Change::Patch(with), Some(known)) => {
            let mut section = known.section.clone();
            pause::forget_the_last(&mut section, &with);
            patch(&mut section, with);
            section
        }
        (Change::Replace(_, Some(wanted)), known)
            if known.as_ref().map(|known| known.revision) != Some(wanted) =>
        {
            return Err(Refusal::Raced);
        }
        (Change::Replace(section, _), _) => section,
    };
    if known.as_ref().is_some_and(|known| known.section == section) {
        return Ok(section);
    }
    if !ends_pause {
        let before = known.as_ref().map(|known| known.section.clone()).unwrap_or_default();
        judge(before, section.clone()).await.map_err(Refusal::Senseless)?;
    }
    let written = put(client, paths, &section, known.map(|known| known.revision)).await.map_err(failed)?;
    if written { Ok(section) } else { Err(Refusal::Raced) }
}

/// Writes it if the key has this revision, or without one if nothing is there but garbage. Says whether that was so.
///
/// # Errors
/// It isn't known whether it was written.
pub async fn put(
    client: &Client,
    paths: &Paths,
    section: &Section,
    revision: Option<i64>,
) -> Result<bool, Error> {
    let path = paths.mirror("config");
    let unchanged = match revision {
        Some(revision) => Compare::mod_revision(path.clone(), Is::Equal, revision),
        None => {
            match client.read(Keys::one(path.clone()), Instant::now() + PATIENCE).await?.entries.first() {
                Some(entry) if Stored::of(entry).is_some() => return Ok(false),
                Some(garbage) => Compare::mod_revision(path.clone(), Is::Equal, garbage.mod_revision),
                None => Compare::absent(path.clone()),
            }
        }
    };
    let text = Value::Object(section.clone()).to_string();
    let deadline = Instant::now() + PATIENCE;
    let done = client.txn(vec![unchanged], vec![Op::put(path, text)], Vec::new(), deadline).await?;
    Ok(done.succeeded)
}

/// What an agent that starts may go by, the best first: what the store says, and what the agent before this one went by.
pub async fn at_start(client: &Client, paths: &Paths, run_dir: &Path) -> Vec<Section> {
    let stored = read(&client.strict(), paths, AT_START).await;
    let copy =
        fs::read(run_dir.join(COPY)).ok().and_then(|text| serde_json::from_slice::<Section>(&text).ok());
    // Nobody could end a pause that only copies know of.
    let copy = if matches!(stored, Ok(None)) { copy.map(pause::without) } else { copy };
    stored.ok().flatten().map(|stored| stored.section).into_iter().chain(copy).collect()
}

/// Keeps what the agent goes by, for a start without the store.
///
/// # Errors
/// It can't be written.
pub fn keep(section: &Section, run_dir: &Path) -> io::Result<()> {
    let (path, new) = (run_dir.join(COPY), run_dir.join("dynamic.json.new"));
    fs::write(&new, Value::Object(section.clone()).to_string())?;
    fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Etcd, paths};
    use super::*;
    use serde_json::json;

    fn section(value: Value) -> Section {
        serde_json::from_value(value).expect("a section")
    }

    #[test]
    fn a_configuration_is_patched_as_patroni_does_it() {
        let mut known =
            section(json!({"ttl": 30, "postgresql": {"parameters": {"a": 1, "b": 2}}, "slots": null}));
        let with = json!({"ttl": 20, "postgresql": {"parameters": {"a": null, "c": "on"}}, "pause": null,
            "slots": {"x": null}, "tags": {"y": null}});
        patch(&mut known, section(with));
        let expected = json!({"ttl": 20, "postgresql": {"parameters": {"b": 2, "c": "on"}}, "slots": {"x": null},
            "tags": {"y": null}});
        assert_eq!(Value::Object(known), expected);
    }

    #[tokio::test]
    async fn what_is_wrong_or_was_overtaken_changes_nothing() {
        let etcd = Etcd::start().await;
        let (client, paths) = (etcd.client(), paths());
        let fine = async |_, _| Ok(());
        let patched = |ttl: u64| Change::Patch(section(json!({"ttl": ttl})));
        assert_eq!(change(&client, &paths, patched(5), fine).await, Err(Refusal::Missing));
        let first = section(json!({"ttl": 5}));
        assert!(put(&client, &paths, &first, None).await.expect("an answer"));
        assert!(
            !put(&client, &paths, &section(json!({})), None).await.expect("an answer"),
            "it is there by now"
        );

        let refused = change(&client, &paths, patched(0), async |_, _| Err("ttl: no".into())).await;
        assert_eq!(refused, Err(Refusal::Senseless("ttl: no".into())));
        let stored = read(&client, &paths, PATIENCE).await.expect("an answer").expect("a configuration");
        assert_eq!(stored.section, first);
        assert_eq!(change(&client, &paths, patched(9), fine).await, Ok(section(json!({"ttl": 9}))));
        let late = Change::Replace(section(json!({"ttl": 7})), Some(stored.revision));
        assert_eq!(change(&client, &paths, late, fine).await, Err(Refusal::Raced));
        let replaced = change(&client, &paths, Change::Replace(section(json!({"ttl": 8})), None), fine).await;
        assert_eq!(replaced, Ok(section(json!({"ttl": 8}))));
        client.put(paths.mirror("config"), "{ttl", None, Instant::now() + PATIENCE).await.expect("garbage");
        assert!(put(&client, &paths, &first, None).await.expect("an answer"), "that is as good as none");
    }

    #[tokio::test]
    async fn an_agent_that_starts_without_the_store_goes_by_its_copy() {
        let (etcd, run_dir) =
            (Etcd::start().await, std::env::temp_dir().join(format!("dynamic-{}", std::process::id())));
        let (client, paths) = (etcd.client(), paths());
        fs::create_dir_all(&run_dir).expect("a folder");
        assert_eq!(at_start(&client, &paths, &run_dir).await, Vec::new());
        let (old, new) = (section(json!({"ttl": 5})), section(json!({"ttl": 6})));
        keep(&old, &run_dir).expect("kept");
        put(&client, &paths, &new, None).await.expect("an answer");
        assert_eq!(at_start(&client, &paths, &run_dir).await, [new, old.clone()]);
        keep(&section(json!({"pause": true})), &run_dir).expect("kept");
        drop(etcd);
        assert_eq!(at_start(&client, &paths, &run_dir).await, [section(json!({"pause": true}))]);
        let etcd = Etcd::start().await;
        let forgotten = at_start(&etcd.client(), &paths, &run_dir).await;
        assert_eq!(forgotten, [section(json!({}))], "nobody could end it");
        fs::remove_dir_all(run_dir).expect("removed");
    }
}
