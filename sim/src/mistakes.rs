//! Planted mistakes: the nets are tested, too.
//!
//! Each file of `sim/mistakes` is a small patch over the core, with a slip of the kind that people make. It is applied
//! to a copy of the sources below `target/mistakes`, the copy is built, and its simulator, its model checker or the tests
//! of its rules have to catch it. Nothing in the code that ships knows of this. A patch that doesn't apply any more is a
//! failure as well: the rule that it breaks has moved.
//!
//! A program says what it has caught in a line of its output: `caught by ID after COST: WHAT`.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A planted mistake, as its file describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    /// The name of its file.
    pub name: String,
    /// What is wrong, in one sentence.
    pub what: String,
    /// The rule it breaks, or the hazard it stands for.
    pub stands_for: String,
    /// The names of the nets that have to catch it.
    pub catch: Vec<String>,
    /// Which net can't see it, and why.
    pub blind: Option<String>,
    /// Its file.
    pub patch: PathBuf,
}

/// What has to catch mistakes.
#[derive(Clone, Copy, Debug)]
pub struct Net {
    /// Its name in the headers of the mistakes.
    pub name: &'static str,
    /// Its package and program.
    pub package: &'static str,
    /// How the program is run so that it ends with its first catch; none, if the package's tests are the net.
    pub arguments: Option<&'static [&'static str]>,
}

/// The tests of single rules: one node, input by input. For slips that take more than a world can bring about yet.
pub const RULES: Net = Net { name: "rules", package: "primacy-core", arguments: None };

/// Which mistakes are tried; all, if nothing is said.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Choice {
    /// The mistakes of these names.
    #[arg(value_parser = named)]
    names: Vec<String>,
    /// Begin with one chosen by the commit, and begin no other after this many seconds.
    #[arg(long, value_name = "SECONDS", conflicts_with = "names")]
    within: Option<u64>,
    /// Write what was caught to sim/mistakes/README.md; what it says of those that weren't tried stays.
    #[arg(long)]
    write: bool,
}

/// What a net has caught.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catch {
    /// The invariant that was broken; or `assertion`, if the core itself noticed.
    pub by: String,
    /// What it took.
    pub after: String,
    /// What was seen.
    pub what: String,
}

/// All mistakes, by name.
///
/// # Errors
/// Fails if a header lacks something.
pub fn all() -> Result<Vec<Mistake>> {
    let folder = repository().join("sim/mistakes");
    let entries = fs::read_dir(&folder).with_context(|| format!("list {}", folder.display()))?;
    let paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let patches = paths.into_iter().filter(|path| path.extension().is_some_and(|e| e == "patch"));
    let mut mistakes = patches.map(|path| Mistake::read(&path)).collect::<Result<Vec<_>>>()?;
    mistakes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(mistakes)
}

impl Mistake {
    fn read(patch: &Path) -> Result<Mistake> {
        let text = fs::read_to_string(patch).with_context(|| format!("read {}", patch.display()))?;
        let header = text.split("\n--- ").next().unwrap_or_default();
        let field = |name: &str| header.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let needed = |name: &str| {
            field(name).map(String::from).with_context(|| format!("no {name:?} in {}", patch.display()))
        };
        Ok(Mistake {
            name: patch.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            what: needed("what:")?,
            stands_for: needed("stands for:")?,
            catch: needed("catch:")?.split(',').map(|net| net.trim().to_owned()).collect(),
            blind: field("blind:").map(String::from),
            patch: patch.to_owned(),
        })
    }

    /// Whether this net has to catch it.
    pub fn concerns(&self, net: &Net) -> bool {
        self.catch.iter().any(|name| name == net.name)
    }
}

/// A name that a mistake has, as an argument.
fn named(text: &str) -> Result<String, String> {
    let known = all().map_err(|error| error.to_string())?.into_iter().map(|mistake| mistake.name);
    let known: Vec<_> = known.collect();
    let found = known.iter().find(|name| *name == text).cloned();
    found.ok_or_else(|| format!("there are: {}", known.join(", ")))
}

impl Choice {
    fn pick(&self, mistakes: Vec<Mistake>) -> Vec<Mistake> {
        let wanted = |mistake: &Mistake| self.names.is_empty() || self.names.contains(&mistake.name);
        let mut chosen: Vec<_> = mistakes.into_iter().filter(wanted).collect();
        if self.within.is_some() && !chosen.is_empty() {
            let first = lot() % chosen.len();
            chosen.rotate_left(first);
        }
        chosen
    }
}

/// The commit that the sources are at, with a word if they have changed since; none if there is no repository.
pub fn commit() -> Option<String> {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--abbrev=10", "--exclude=*", "--dirty=, changed since"]);
    let output = git.current_dir(repository()).output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok().map(|text| text.trim().to_owned())
}

/// A number that is another one for each commit; where there is no commit, for each day.
pub fn lot() -> usize {
    let number = commit().and_then(|hash| usize::from_str_radix(hash.get(..7)?, 16).ok());
    let day = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() / 86_400);
    number.unwrap_or_else(|| day() as usize)
}

/// Tries the chosen mistakes with each net that they concern, and says what came of it.
///
/// # Errors
/// Fails if one of them isn't caught.
pub fn command(nets: &[Net], choice: &Choice) -> Result<()> {
    let (mut caught, mut failed) = (Vec::new(), 0);
    let scratch = Scratch::open()?;
    let end = choice.within.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let mut concerned = all()?;
    concerned.retain(|mistake| nets.iter().any(|net| mistake.concerns(net)));
    for mistake in choice.pick(concerned) {
        if end.is_some_and(|end| Instant::now() > end) {
            break;
        }
        for net in nets.iter().filter(|net| mistake.concerns(net)) {
            let begun = Instant::now();
            let attempt = attempt(net, &scratch, &mistake);
            let took = begun.elapsed().as_secs();
            match attempt {
                Ok(Catch { by, after, what }) => {
                    println!("{:<24} caught by {by} after {after}: {what} ({took} s)", mistake.name);
                    caught.push((net.name, mistake.name.clone(), Catch { by, after, what }));
                }
                Err(error) => {
                    failed += 1;
                    println!("{:<24} FAILED: {error:#} ({took} s)", mistake.name);
                }
            }
        }
    }
    println!("test result: {} passed; {failed} failed", caught.len());
    ensure!(failed == 0, "{failed} mistakes were not caught");
    if choice.write {
        let path = document_path();
        let text = fs::read_to_string(&path).unwrap_or_default();
        fs::write(&path, document(&text, &all()?, &caught))?;
    }
    Ok(())
}

fn attempt(net: &Net, scratch: &Scratch, mistake: &Mistake) -> Result<Catch> {
    scratch.prepare(mistake)?;
    let Some(arguments) = net.arguments else { return scratch.test(net.package) };
    let program = scratch.build(net.package)?;
    let run = |more: Option<String>| {
        let output = Command::new(&program).args(arguments).args(more).output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        said.lines().find_map(caught).with_context(|| match said.lines().last() {
            Some(last) => last.to_owned(),
            None => format!("not caught, {}: {}", output.status, last_words(&output)),
        })
    };
    // Most likely it is caught where it was the last time.
    let text = fs::read_to_string(document_path()).unwrap_or_default();
    match last_world(&text, net, &mistake.name) {
        Some(world) => run(Some(world)).or_else(|_| run(None)),
        None => run(None),
    }
}

/// The world in which this net has caught the mistake, as the document says; none if the net has no worlds.
fn last_world(text: &str, net: &Net, mistake: &str) -> Option<String> {
    let section = text.split(&title(net.name)).nth(1)?;
    let row =
        section.lines().map_while(|line| Some((cell(line)?, line))).find(|(name, _)| *name == mistake)?.1;
    Some(row.split_once(" in world ")?.1.split(' ').next()?.to_owned())
}

/// Reads from the output of tests which of them have failed.
fn failing(said: &str) -> Result<Catch> {
    let told = |line: &str| Some(line.strip_prefix("test ")?.strip_suffix(" ... FAILED")?.to_owned());
    let failed: Vec<_> = said.lines().filter_map(told).collect();
    let what = failed.first().context("no test has failed")?.clone();
    let number = |line: &str| line.strip_prefix("running ")?.split(' ').next()?.parse::<usize>().ok();
    let all: usize = said.lines().filter_map(number).sum();
    Ok(Catch { by: format!("{} of {all} tests", failed.len()), after: "one run".into(), what })
}

/// Reads the line in which a net tells its catch.
fn caught(line: &str) -> Option<Catch> {
    let (head, what) = line.strip_prefix("caught by ")?.split_once(": ")?;
    let (by, after) = head.split_once(" after ")?;
    Some(Catch { by: by.into(), after: after.into(), what: what.into() })
}

fn last_words(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(30)..].join("\n")
}

/// The copy of the sources that mistakes are planted in. Only one process works in it at a time.
pub struct Scratch {
    root: PathBuf,
    _lock: File,
}

/// All that the nets are built from, in the copy.
const MEMBERS: [&str; 5] = ["core", "agent/driver", "tests/scenarios", "sim", "model"];

impl Scratch {
    /// Takes hold of the place for the copy, as soon as nobody else works there.
    ///
    /// # Errors
    /// Fails if it can't be made or locked.
    pub fn open() -> Result<Scratch> {
        let place = repository().join("target/mistakes");
        fs::create_dir_all(&place)?;
        let lock = File::create(place.join("lock"))?;
        lock.lock()?;
        Ok(Scratch { root: place.join("workspace"), _lock: lock })
    }

    /// Copies the sources anew and plants a mistake in them.
    ///
    /// # Errors
    /// Fails if the patch doesn't fit the sources as they are now.
    pub fn prepare(&self, mistake: &Mistake) -> Result<()> {
        if self.root.exists() {
            fs::remove_dir_all(&self.root)?;
        }
        for member in MEMBERS {
            copy(&repository().join(member), &self.root.join(member))?;
        }
        copy(&repository().join(".cargo"), &self.root.join(".cargo"))?;
        fs::copy(repository().join("Cargo.lock"), self.root.join("Cargo.lock"))?;
        let manifest = fs::read_to_string(repository().join("Cargo.toml"))?;
        fs::write(self.root.join("Cargo.toml"), with_fewer_members(&manifest)?)?;
        self.plant(mistake)
    }

    fn plant(&self, mistake: &Mistake) -> Result<()> {
        // Inside a repository, git would look for the files from its top.
        let above = self.root.parent().unwrap_or(&self.root);
        let mut git = Command::new("git");
        git.arg("apply").arg(&mistake.patch).current_dir(&self.root).env("GIT_CEILING_DIRECTORIES", above);
        let output = git.output().context("run git")?;
        ensure!(output.status.success(), "the patch doesn't apply any more: {}", last_words(&output));
        Ok(())
    }

    /// Builds a program of the copy.
    ///
    /// # Errors
    /// Fails if the copy can't be built.
    pub fn build(&self, package: &str) -> Result<PathBuf> {
        let output = self.cargo(&["build", "--quiet", "--package", package])?;
        if !output.status.success() {
            bail!("the copy can't be built: {}", last_words(&output));
        }
        Ok(self.target().join("release").join(package))
    }

    /// Runs the tests of a package of the copy, which should fail.
    fn test(&self, package: &str) -> Result<Catch> {
        let output = self.cargo(&["test", "--no-fail-fast", "--package", package, "--tests"])?;
        failing(&String::from_utf8_lossy(&output.stdout)).with_context(|| last_words(&output))
    }

    fn target(&self) -> PathBuf {
        self.root.with_file_name("target")
    }

    /// Runs cargo in the copy. Dependencies are built once; what was fetched for this workspace is enough, where all of it
    /// was.
    fn cargo(&self, arguments: &[&str]) -> Result<Output> {
        let command = || {
            let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
            cargo.args(arguments).arg("--release").current_dir(&self.root);
            cargo.env("CARGO_TARGET_DIR", self.target()).env("CARGO_INCREMENTAL", "1");
            // In many parts, of which a mistake changes few.
            for package in ["primacy-core", "primacy-sim", "primacy-model"] {
                cargo.arg("--config").arg(format!("profile.release.package.{package}.codegen-units=256"));
            }
            cargo
        };
        let output = command().arg("--offline").output().context("run cargo")?;
        let lacks = String::from_utf8_lossy(&output.stderr).contains("--offline");
        Ok(if output.status.success() || !lacks { output } else { command().output()? })
    }
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository").to_path_buf()
}

/// Copies a folder, but nothing that was built in it.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("list {}", from.display()))? {
        let (from, to) = (from.join(entry?.file_name()), to);
        let to = to.join(from.file_name().unwrap_or_default());
        if from.is_dir() && !from.ends_with("target") {
            copy(&from, &to)?;
        } else if from.is_file() {
            fs::copy(&from, &to)?;
        }
    }
    Ok(())
}

/// The workspace's manifest, for the nets alone.
fn with_fewer_members(manifest: &str) -> Result<String> {
    let start = manifest.find("members = [").context("the workspace has no members")?;
    let length = manifest[start..].find(']').context("the list of members has no end")?;
    let mut fewer = manifest.to_owned();
    fewer.replace_range(start..=start + length, &format!("members = {MEMBERS:?}"));
    Ok(fewer)
}

fn document_path() -> PathBuf {
    repository().join("sim/mistakes/README.md")
}

/// `sim/mistakes/README.md` with what was just caught, by which net; what it says of others stays as it was.
fn document(before: &str, mistakes: &[Mistake], caught: &[(&str, String, Catch)]) -> String {
    let mut text = head(mistakes);
    for net in ["sim", "model", "rules"] {
        let title = title(net);
        let section = before.find(&title).map_or("", |at| &before[at + title.len()..]);
        let mut rows: BTreeMap<&str, String> =
            section.lines().map_while(|line| Some((cell(line)?, line.into()))).collect();
        let fresh = caught.iter().filter(|(by, _, _)| *by == net);
        rows.extend(fresh.map(|(_, name, Catch { by, after, what })| {
            (name.as_str(), format!("| {name} | {by} | {after} | {what} |"))
        }));
        let concerned = |mistake: &&Mistake| mistake.catch.iter().any(|name| name == net);
        rows.retain(|name, _| mistakes.iter().filter(concerned).any(|mistake| mistake.name == *name));
        text.push_str(&title);
        rows.values().for_each(|row| writeln!(text, "{row}").expect("writing to a string"));
    }
    text
}

/// What comes before the rows of what a net has caught.
fn title(net: &str) -> String {
    format!("\n## Caught by {net}\n\n| name | broken | after | seen |\n|---|---|---|---|\n")
}

/// The first cell of a table's row.
fn cell(line: &str) -> Option<&str> {
    Some(line.strip_prefix("| ")?.split_once(" |")?.0)
}

fn head(mistakes: &[Mistake]) -> String {
    let mut text = String::from(
        "# Planted mistakes\n\nWritten by `cargo sim mistakes --write` and `cargo model mistakes --write`, from the \
         headers of the patches in\n`sim/mistakes` and from what was caught. Each patch plants one mistake in a copy \
         of the core; the nets it names must catch it: \
         the\nsimulator or the model checker built from that copy, or the tests of its rules, of which each has one node and \
         its inputs.\n`assertion` means that the core's own check stopped the node first.\nSeeds run for 300 virtual seconds of troubles each, one after \
         the other from seed 0. Where two or three of the first 300 fail, the median of what each took is told.\n\n| name | what is wrong | stands for | to be caught by |\n|---|---|---|---|\n",
    );
    for Mistake { name, what, stands_for, catch, blind, .. } in mistakes {
        let blind = blind.as_ref().map_or(String::new(), |why| format!("; not {why}"));
        let catch = catch.join(", ");
        writeln!(text, "| {name} | {what} | {stands_for} | {catch}{blind} |").expect("writing to a string");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mistake(name: &str) -> Mistake {
        let (what, stands_for, patch) = ("w".into(), "A01".into(), PathBuf::new());
        Mistake {
            name: name.into(),
            what,
            stands_for,
            catch: vec!["sim".into(), "model".into()],
            blind: None,
            patch,
        }
    }

    fn names(choice: &Choice) -> Vec<String> {
        let five = ["a", "b", "c", "d", "e"].map(mistake).to_vec();
        choice.pick(five).into_iter().map(|mistake| mistake.name).collect()
    }

    #[test]
    fn another_commit_begins_with_another_mistake_and_leaves_none_out() {
        let mut some = names(&Choice { within: Some(1), ..Choice::default() });
        assert_eq!(some[0], ["a", "b", "c", "d", "e"][lot() % 5]);
        some.sort();
        assert_eq!(some, names(&Choice::default()));
        assert_eq!(names(&Choice { names: vec!["b".into()], ..Choice::default() }), ["b"]);
    }

    #[test]
    fn a_world_that_has_caught_a_mistake_is_remembered() {
        let catch = |after: &str| Catch { by: "I1".into(), after: after.into(), what: "x".into() };
        let caught = [
            ("model", "a".to_owned(), catch("9 states, 2 steps in world key")),
            ("sim", "a".to_owned(), catch("3 seeds")),
        ];
        let text = document("", &["a", "b"].map(mistake), &caught);
        let net = |name| Net { name, package: "", arguments: None };
        assert_eq!(last_world(&text, &net("model"), "a").as_deref(), Some("key"));
        assert_eq!(last_world(&text, &net("model"), "b"), None);
        assert_eq!(last_world(&text, &net("sim"), "a"), None);
    }

    #[test]
    fn an_unknown_name_is_refused() {
        assert_eq!(named("no-fence").as_deref(), Ok("no-fence"));
        assert!(named("no").unwrap_err().contains("no-fence"));
    }

    #[test]
    fn a_catch_is_read_from_its_line() {
        let by = Catch { by: "I1".into(), after: "2 seeds, 640 virtual s".into(), what: "x: a, b".into() };
        assert_eq!(caught("caught by I1 after 2 seeds, 640 virtual s: x: a, b"), Some(by));
        assert_eq!(caught("nothing caught in 2 seeds"), None);
    }

    #[test]
    fn a_test_that_fails_is_a_catch() {
        let said = "running 1 test\ntest x ... ok\n\nrunning 440 tests\ntest a::b ... ok\ntest a::c ... FAILED\ntest a::d ... FAILED\n";
        let by = Catch { by: "2 of 441 tests".into(), after: "one run".into(), what: "a::c".into() };
        assert_eq!(failing(said).unwrap(), by);
        assert!(failing("running 441 tests\ntest a::b ... ok\n").is_err());
        assert!(failing("").is_err(), "it wasn't built");
    }

    #[test]
    fn only_the_members_of_the_manifest_change() {
        let fewer = with_fewer_members("[workspace]\nmembers = [\n    \"a\",\n]\n\n[x]\ny = []\n").unwrap();
        assert_eq!(fewer, format!("[workspace]\nmembers = {MEMBERS:?}\n\n[x]\ny = []\n"));
    }

    #[test]
    fn what_was_caught_before_stays_until_it_is_caught_again() {
        let row = |net: &'static str, name: &str, by: &str| {
            let (by, after, what) = (by.into(), "2".into(), "w".into());
            [(net, name.to_owned(), Catch { by, after, what })]
        };
        let both = [mistake("a"), mistake("b")];
        let first = document("", &both, &row("model", "a", "I1"));
        let second = document(&first, &both, &row("sim", "b", "I2"));
        let third = document(&second, &both, &row("sim", "a", "I3"));
        let rows =
            |text: &str| text.lines().filter_map(|line| line.strip_suffix(" | 2 | w |")).collect::<String>();
        assert_eq!(rows(&third), "| a | I3| b | I2| a | I1");
        assert_eq!(document(&third, &both, &[]), third);
        assert_eq!(rows(&document(&third, &both[..1], &row("sim", "a", "I4"))), "| a | I4| a | I1");
    }

    #[test]
    fn the_document_tells_of_every_mistake() {
        let written = fs::read_to_string(document_path()).expect("read sim/mistakes/README.md");
        let fresh = document(&written, &all().expect("every header is complete"), &[]);
        assert!(written == fresh, "run: cargo sim mistakes --write");
    }

    #[test]
    fn every_mistake_still_fits_the_core() {
        let scratch = Scratch::open().expect("a place for the copy");
        for mistake in all().expect("every header is complete") {
            scratch.prepare(&mistake).unwrap_or_else(|error| panic!("{}: {error:#}", mistake.name));
        }
    }
}
