//! Rebuilds the program from an instrumented copy of its workspace, which has a switch for every
//! mutant.
//!
//! Cargo reads the original manifests, so the program's dependencies are not recompiled. This
//! program acts as Cargo's compiler wrapper and substitutes the copy's files only for mutated
//! packages; see [`wrapper`].

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, fs, io};

use quorate_sim::trace::TraceHasher;
use serde_json::Value;

use super::derive::{self, Instrumented, Mutant};
use super::units::Tests;
use super::wrapper::{self, PACKAGES};
use crate::failure::{Code, Failure};

/// Directory of the instrumented copy.
const SOURCE: &str = "source";
/// File name of the copy of this program that serves as the compiler wrapper. [`CHANGED`] is the
/// instrumented program.
const OWN: &str = "own";
const CHANGED: &str = "changed";
/// File that caches the mutants that did not compile: for each source file, its hash and the mutant
/// IDs relative to its first.
const REFUSED: &str = "refused.json";
type Refused = BTreeMap<PathBuf, (u64, Vec<u32>)>;
/// Maximum size in bytes of a copied file. Larger files are assumed not to be source files.
const COPIED_MAX: u64 = 4 << 20;
/// Default name of the reasons file, next to the program's manifest.
const REASONS: &str = "reasons.tsv";
/// Number of build attempts after which a compiler error disables all mutants of its function.
const PRECISE_ATTEMPTS: usize = 6;
/// Maximum number of build attempts.
const ATTEMPTS_MAX: usize = 24;

/// A workspace package, and the path by which its code refers to `quorate_machine::mutant`.
#[derive(Clone, Debug)]
struct Package {
    name: String,
    folder: PathBuf,
    switch: Option<String>,
}

/// The workspace that the program is built from.
#[derive(Clone, Debug)]
pub(super) struct Workspace {
    root: PathBuf,
    target: PathBuf,
    /// Whether the copy gets [probes](derive::probes) in place of mutants.
    has_probes: bool,
    packages: Vec<Package>,
    /// Selects the program's build target: package name, `--bin` or `--example`, and target name.
    target_of: [String; 3],
    /// This program's executable, which Cargo overwrites with the instrumented build.
    own: PathBuf,
}

/// A source file to mutate.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// Path relative to the workspace root.
    pub(super) path: PathBuf,
    pub(super) text: String,
    pub(super) mutants: Vec<Mutant>,
    has_probes: bool,
    switch: String,
    /// ID of the file's first mutant.
    first: u32,
    instrumented: Instrumented,
}

/// The result of the instrumented build.
#[derive(Clone, Debug)]
pub(super) struct Built {
    pub(super) program: PathBuf,
    /// The tests of the mutated packages; empty without `--tests`.
    pub(super) tests: Tests,
    pub(super) sources: Vec<Source>,
    /// Number of mutants that did not compile.
    pub(super) refused: usize,
}

impl Source {
    /// Identifies the text and the numbering of its switches.
    fn hash(&self) -> u64 {
        hashed(&self.text)
    }

    /// Instruments the file with mutants numbered from `first`. Returns the next unused ID.
    fn instrument(&mut self, first: u32, refused: &BTreeSet<u32>) -> Result<u32, Failure> {
        let instrument =
            if self.has_probes { derive::probes::instrument } else { derive::instrument };
        let woven = instrument(&self.text, &self.switch, first, refused);
        self.instrumented = woven.map_err(|error| {
            let (path, line) = (self.path.display(), error.span().start().line);
            failed(format!("{path}:{line}: syntax error ({error}); run `cargo check` for details"))
        })?;
        self.first = first;
        self.mutants.clone_from(&self.instrumented.mutants);
        Ok(self.instrumented.next)
    }
}

impl Workspace {
    /// Finds the workspace that contains the current directory.
    pub(super) fn find(has_probes: bool) -> Result<Workspace, Failure> {
        let output = cargo().args(["metadata", "--format-version", "1", "--no-deps"]).output();
        let output = output.map_err(|error| failed(format!("cannot run cargo: {error}")))?;
        if !output.status.success() {
            let text = "the current directory is not in a Cargo project: run this in the program's source directory";
            return Err(Failure::new(Code::NotFound, text));
        }
        let all: Value = serde_json::from_slice(&output.stdout).map_err(|error| {
            failed(format!("cannot parse the output of `cargo metadata`: {error}"))
        })?;
        let own = env::current_exe().map_err(|error| failed(error.to_string()))?;
        let program = own.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let folder = |name: &str| PathBuf::from(all[name].as_str().unwrap_or_default());
        let (mut packages, mut target_of) = (Vec::new(), None);
        for package in all["packages"].as_array().into_iter().flatten() {
            let name = package["name"].as_str().unwrap_or_default();
            let manifest = PathBuf::from(package["manifest_path"].as_str().unwrap_or_default());
            let folder = manifest.parent().unwrap_or(Path::new("")).to_owned();
            packages.push(Package { name: name.to_owned(), folder, switch: switch(name, package) });
            for target in package["targets"].as_array().into_iter().flatten() {
                let kind = target["kind"][0].as_str().unwrap_or_default();
                if target["name"] == program.as_str() && (kind == "bin" || kind == "example") {
                    target_of = Some([name.to_owned(), format!("--{kind}"), program.clone()]);
                }
            }
        }
        let target_of = target_of.ok_or_else(|| {
            let text = format!(
                "no package in this workspace builds `{program}`: run this in its source directory"
            );
            Failure::new(Code::NotFound, text)
        })?;
        let (root, target) = (folder("workspace_root"), folder("target_directory"));
        Ok(Workspace { root, target, has_probes, packages, target_of, own })
    }

    /// Returns the directory for the files that `mutate` generates.
    pub(super) fn folder(&self) -> PathBuf {
        self.target.join(if self.has_probes { "probes" } else { "mutate" })
    }

    /// Prepares a shell command whose Cargo builds use the instrumented copy, in any workspace.
    pub(super) fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]);
        shell.envs(wrapper::environment(&self.root, &self.folder().join(SOURCE)));
        shell.env("RUSTC_WRAPPER", self.folder().join(OWN));
        // Cargo's cache ignores this wrapper, so each set of instrumented packages needs its own.
        let packages = fs::read_to_string(self.folder().join(PACKAGES)).unwrap_or_default();
        shell.env("CARGO_TARGET_DIR", self.folder().join(format!("{:016x}", hashed(&packages))));
        shell
    }

    /// Returns the path of the program's default reasons file, if it exists.
    pub(super) fn reasons(&self) -> Option<PathBuf> {
        let package = self.packages.iter().find(|package| package.name == self.target_of[0])?;
        Some(package.folder.join(REASONS)).filter(|file| file.is_file())
    }

    /// Returns the source files under `paths`, or the files that implement `Machine` if `paths` is
    /// empty.
    pub(super) fn sources(&self, paths: &[PathBuf]) -> Result<Vec<Source>, Failure> {
        let mut files = BTreeSet::new();
        for path in paths {
            let found = fs::canonicalize(path).map_err(|error| {
                Failure::new(Code::NotFound, format!("{}: {error}", path.display()))
            })?;
            if !found.starts_with(&self.root) {
                let text = format!("{} is not in {}", path.display(), self.root.display());
                return Err(Failure::new(Code::Usage, text));
            }
            if found.is_file() {
                files.insert(found);
            } else {
                self.collect_files(&found, false, &mut files)?;
            }
        }
        if paths.is_empty() {
            self.collect_files(&self.root, false, &mut files)?;
        }
        let (mut texts, mut tests) = (BTreeMap::new(), Vec::new());
        for file in files {
            let text = fs::read_to_string(&file)
                .map_err(|error| failed(format!("{}: {error}", file.display())))?;
            tests.extend(test_files(&file, &text));
            texts.insert(file, text);
        }
        let mut sources = Vec::new();
        for (file, text) in texts {
            if tests.iter().any(|test| file.starts_with(test))
                || derive::is_switch(&text)
                || paths.is_empty() && !derive::has_machine(&text)
            {
                continue;
            }
            let Some(package) = self.package(&file) else { continue };
            let Some(switch) = package.switch.clone() else { continue };
            let path = file.strip_prefix(&self.root).unwrap_or(&file).to_owned();
            let (mutants, woven) = (Vec::new(), Instrumented::default());
            sources.push(Source {
                path,
                text,
                mutants,
                has_probes: self.has_probes,
                switch,
                first: 1,
                instrumented: woven,
            });
        }
        if sources.is_empty() {
            let text =
                "no file here implements `Machine`: specify the files or directories to mutate";
            return Err(Failure::new(Code::NotFound, text));
        }
        Ok(sources)
    }

    /// Builds the program with every mutant of `sources` that compiles.
    pub(super) fn build(
        &self,
        mut sources: Vec<Source>,
        with_tests: bool,
        on_progress: &mut dyn FnMut(String),
    ) -> Result<Built, Failure> {
        let copy = self.folder().join(SOURCE);
        let woken = if with_tests { self.instrumented_tests(&sources)? } else { BTreeMap::new() };
        let woven = sources.iter().map(|source| self.root.join(&source.path));
        let others: BTreeSet<PathBuf> = woven.chain(woken.keys().cloned()).collect();
        self.copy(&self.root, &copy, &others)?;
        for (file, text) in &woken {
            write(&copy.join(file.strip_prefix(&self.root).unwrap_or(file)), text)?;
        }
        copy_file(&self.own, &self.folder().join(OWN))?;
        let mut first = 1;
        for source in &mut sources {
            first = source.instrument(first, &BTreeSet::new())?;
        }
        if first > quorate_machine::mutant::MUTANTS_MAX {
            let text = format!(
                "there are {first} mutants, but one build can hold only {}: specify fewer files",
                quorate_machine::mutant::MUTANTS_MAX
            );
            return Err(Failure::new(Code::Usage, text));
        }
        let mut refused = self.refused_before(&sources);
        let mut fresh = refused.clone();
        for attempt in 0..ATTEMPTS_MAX {
            for source in &mut sources {
                if fresh.range(source.first..source.instrumented.next).next().is_some() {
                    source.instrument(source.first, &refused)?;
                }
                write(&copy.join(&source.path), &source.instrumented.text)?;
            }
            let count = first as usize - 1 - refused.len();
            on_progress(format!("building the program with {count} mutants"));
            match self.compile(&copy, &sources, attempt >= PRECISE_ATTEMPTS)? {
                Compiled::Program(program) => {
                    self.save_refused(&sources, &refused)?;
                    let tests = match with_tests {
                        true => self.tests(&copy, &sources, on_progress)?,
                        false => Tests::default(),
                    };
                    return Ok(Built { program, tests, sources, refused: refused.len() });
                }
                Compiled::Refused(more) => {
                    fresh = more.difference(&refused).copied().collect();
                    if fresh.is_empty() {
                        break;
                    }
                    refused.extend(&fresh);
                }
            }
        }
        let log = self.folder().join("build.log");
        Err(failed(format!(
            "cannot build the instrumented program: if `cargo check` passes on the original source, see {}",
            log.display()
        )))
    }

    fn package(&self, file: &Path) -> Option<&Package> {
        let around = self.packages.iter().filter(|package| file.starts_with(&package.folder));
        around.max_by_key(|package| package.folder.components().count())
    }

    /// Collects the Rust files under `folder`, except examples, benchmarks and build output.
    /// Includes `tests` directories only if `with_tests` is set.
    fn collect_files(
        &self,
        folder: &Path,
        with_tests: bool,
        files: &mut BTreeSet<PathBuf>,
    ) -> Result<(), Failure> {
        for entry in entries(folder)? {
            let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if entry.is_dir() {
                let left_out = match &*name {
                    "benches" | "examples" | "target" => true,
                    "tests" => !with_tests,
                    name => name.starts_with('.'),
                };
                if !left_out && entry != self.target {
                    self.collect_files(&entry, with_tests, files)?;
                }
            } else if name.ends_with(".rs") && name != "build.rs" {
                files.insert(entry);
            }
        }
        Ok(())
    }

    /// Copies the tree `from` to `to`, except `others`, which are written in instrumented form.
    fn copy(&self, from: &Path, to: &Path, others: &BTreeSet<PathBuf>) -> Result<(), Failure> {
        fs::create_dir_all(to).map_err(|error| failed(format!("{}: {error}", to.display())))?;
        for entry in entries(from)? {
            let name = entry.file_name().unwrap_or_default();
            let is_left_out = name.to_string_lossy().starts_with('.') || name == "target";
            if is_left_out || entry == self.target || others.contains(&entry) {
                continue;
            }
            let target = to.join(name);
            if entry.is_dir() {
                self.copy(&entry, &target, others)?;
            } else if entry.metadata().is_ok_and(|file| file.is_file() && file.len() <= COPIED_MAX)
            {
                let bytes = fs::read(&entry)
                    .map_err(|error| failed(format!("{}: {error}", entry.display())))?;
                // Write only changed files, because Cargo recompiles a file whose modification time
                // changes.
                if fs::read(&target).ok().as_ref() != Some(&bytes) {
                    fs::write(&target, bytes)
                        .map_err(|error| failed(format!("{}: {error}", target.display())))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the mutants of unchanged files that did not compile last time, which saves build
    /// attempts.
    fn refused_before(&self, sources: &[Source]) -> BTreeSet<u32> {
        let text = fs::read(self.folder().join(REFUSED)).unwrap_or_default();
        let before: Refused = serde_json::from_slice(&text).unwrap_or_default();
        let offsets = sources.iter().flat_map(|source| {
            let cached = before.get(&source.path).filter(|(hash, _)| *hash == source.hash());
            cached.into_iter().flat_map(|(_, offsets)| offsets).map(|at| source.first + at)
        });
        offsets.collect()
    }

    fn save_refused(&self, sources: &[Source], refused: &BTreeSet<u32>) -> Result<(), Failure> {
        let of = |source: &Source| {
            let offsets = refused.range(source.first..source.instrumented.next);
            let offsets = offsets.map(|id| id - source.first).collect();
            (source.path.clone(), (source.hash(), offsets))
        };
        let by_file: Refused = sources.iter().map(of).collect();
        write(&self.folder().join(REFUSED), &serde_json::to_string(&by_file).unwrap_or_default())
    }

    /// Returns the directories of the packages that contain `sources`.
    fn changed(&self, sources: &[Source]) -> BTreeSet<&Path> {
        let of = |source: &Source| Some(&*self.package(&self.root.join(&source.path))?.folder);
        sources.iter().filter_map(of).collect()
    }

    /// Runs Cargo with the wrapper that compiles mutated packages from the copy.
    fn cargo(&self, copy: &Path, args: &[&str]) -> Result<Output, Failure> {
        cargo()
            .args(args)
            .args(["--message-format", "json"])
            .args((!quorate_machine::invariant::IS_CHECKED).then_some("--release"))
            .env("RUSTC_WORKSPACE_WRAPPER", self.folder().join(OWN))
            .envs(wrapper::environment(&self.root, copy))
            .current_dir(&self.root)
            .stdin(Stdio::null())
            .output()
            .map_err(|error| failed(format!("cannot run cargo: {error}")))
    }

    /// Returns the other source files of the mutated packages, with a prologue added to each test.
    fn instrumented_tests(&self, sources: &[Source]) -> Result<BTreeMap<PathBuf, String>, Failure> {
        let paths: BTreeSet<&Path> = sources.iter().map(|source| &*source.path).collect();
        let mut woken = BTreeMap::new();
        for folder in self.changed(sources) {
            let mut files = BTreeSet::new();
            self.collect_files(folder, true, &mut files)?;
            for file in files {
                let path = file.strip_prefix(&self.root).unwrap_or(&file);
                let Some(package) = self.package(&file).filter(|around| around.folder == *folder)
                else {
                    continue;
                };
                let text = fs::read_to_string(&file)
                    .map_err(|error| failed(format!("{}: {error}", file.display())))?;
                if !paths.contains(path)
                    && !derive::is_switch(&text)
                    && let Some(switch) = &package.switch
                    && let Ok(text) = derive::instrument_tests(&text, switch)
                {
                    woken.insert(file, text);
                }
            }
        }
        Ok(woken)
    }

    /// Builds the tests of the mutated packages, and records which mutants each test reaches.
    fn tests(
        &self,
        copy: &Path,
        sources: &[Source],
        on_progress: &mut dyn FnMut(String),
    ) -> Result<Tests, Failure> {
        on_progress("building the tests".to_owned());
        let mut args = vec!["test", "--no-run", "--tests"];
        for folder in self.changed(sources) {
            let Some(package) = self.packages.iter().find(|package| package.folder == folder)
            else {
                continue;
            };
            args.extend(["--package", &package.name]);
        }
        let output = self.cargo(copy, &args)?;
        if !output.status.success() {
            write(&self.folder().join("build.log"), &String::from_utf8_lossy(&output.stdout))?;
            let text = String::from_utf8_lossy(&output.stderr);
            return Err(failed(format!("cannot build the instrumented tests:\n{}", text.trim())));
        }
        on_progress("running the tests without mutants".to_owned());
        let (mut tests, scratch) = (Tests::default(), self.folder().join("heard"));
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let Ok(message) = serde_json::from_str::<Value>(line) else { continue };
            let manifest = Path::new(message["manifest_path"].as_str().unwrap_or_default());
            if let (Some(program), Some(folder)) =
                (message["executable"].as_str(), manifest.parent())
                && message["profile"]["test"] == true
            {
                tests
                    .add(program.into(), folder.to_owned(), &scratch)
                    .map_err(|error| failed(format!("{program}: {error}")))?;
            }
        }
        Ok(tests)
    }

    fn compile(
        &self,
        copy: &Path,
        sources: &[Source],
        is_impatient: bool,
    ) -> Result<Compiled, Failure> {
        let changed = self.changed(sources);
        let list: String = changed.iter().map(|folder| format!("{}\n", folder.display())).collect();
        write(&self.folder().join(PACKAGES), &list)?;
        let [package, kind, name] = &self.target_of;
        let output = self.cargo(copy, &["build", "--package", package, kind, name])?;
        let mut log = String::new();
        let (mut program, mut refused, mut blamed) = (None, BTreeSet::new(), 0);
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let Ok(message) = serde_json::from_str::<Value>(line) else { continue };
            if message["target"]["name"] == name.as_str() && message["executable"].is_string() {
                program = message["executable"].as_str().map(PathBuf::from);
            }
            let error = &message["message"];
            if error["level"] != "error" {
                continue;
            }
            log += error["rendered"].as_str().unwrap_or_default();
            blamed += 1;
            refused.extend(blamed_mutants(error, copy, sources, is_impatient));
        }
        log += &String::from_utf8_lossy(&output.stderr);
        write(&self.folder().join("build.log"), &log)?;
        match program {
            Some(program) if output.status.success() => {
                let changed = self.folder().join(CHANGED);
                copy_file(&program, &changed)?;
                // Restore the original executable, so that the next invocation is not the
                // instrumented build.
                copy_file(&self.folder().join(OWN), &program)?;
                Ok(Compiled::Program(changed))
            }
            _ if blamed == 0 => {
                let text = String::from_utf8_lossy(&output.stderr);
                Err(failed(format!("cannot build the instrumented program:\n{}", text.trim())))
            }
            _ => Ok(Compiled::Refused(refused)),
        }
    }
}

enum Compiled {
    Program(PathBuf),
    /// The mutants that do not compile.
    Refused(BTreeSet<u32>),
}

/// Returns the mutants to blame for a compiler error.
fn blamed_mutants(error: &Value, copy: &Path, sources: &[Source], is_impatient: bool) -> Vec<u32> {
    let spans = error["spans"].as_array().map_or_default(Vec::as_slice);
    let mut primary_first: Vec<&Value> = spans.iter().collect();
    primary_first.sort_by_key(|span| span["is_primary"] != true);
    for span in primary_first {
        let file = Path::new(span["file_name"].as_str().unwrap_or_default());
        let at = |name: &str| span[name].as_u64().unwrap_or_default() as usize;
        let part: Range<usize> = at("byte_start")..at("byte_end");
        let source = sources.iter().find(|source| {
            file.ends_with(&source.path) && (file.is_relative() || file.starts_with(copy))
        });
        let Some(source) = source else { continue };
        let meant = if is_impatient {
            source.instrumented.in_same_function(&part)
        } else {
            source.instrumented.blamed_for(&part)
        };
        if !meant.is_empty() {
            return meant;
        }
    }
    Vec::new()
}

/// Returns the path by which the package's code can call the switches, or `None` if it does not
/// depend on `quorate-machine`.
fn switch(name: &str, package: &Value) -> Option<String> {
    const MACHINE: &str = "quorate-machine";
    if name == MACHINE {
        return Some("crate::mutant".to_owned());
    }
    let dependency = package["dependencies"]
        .as_array()?
        .iter()
        .find(|dependency| dependency["name"] == MACHINE && dependency["kind"].is_null())?;
    let crate_name = dependency["rename"].as_str().unwrap_or(MACHINE).replace('-', "_");
    Some(format!("::{crate_name}::mutant"))
}

/// Returns the files and directories of the test-only modules that `file` declares.
fn test_files(file: &Path, text: &str) -> Vec<PathBuf> {
    let folder = file.parent().unwrap_or(Path::new(""));
    let stem = file.file_stem().unwrap_or_default();
    let below = match stem.to_str() {
        Some("lib" | "main" | "mod") => folder.to_owned(),
        _ => folder.join(stem),
    };
    let of = |(name, path): (String, Option<String>)| match path {
        Some(path) => vec![folder.join(path)],
        None => vec![below.join(format!("{name}.rs")), below.join(name)],
    };
    derive::test_modules(text).into_iter().flat_map(of).collect()
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let read = || fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect();
    let all: io::Result<Vec<PathBuf>> = read();
    let mut all = all.map_err(|error| failed(format!("{}: {error}", folder.display())))?;
    all.sort();
    Ok(all)
}

/// Writes a file, unless it already has this content.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    if fs::read_to_string(path).is_ok_and(|existing| existing == text) {
        return Ok(());
    }
    let folder = path.parent().unwrap_or(Path::new(""));
    fs::create_dir_all(folder)
        .and_then(|()| fs::write(path, text))
        .map_err(|error| Failure::new(Code::Storage, format!("{}: {error}", path.display())))
}

/// Replaces `to`, which may be a running executable, with a copy of `from`.
fn copy_file(from: &Path, to: &Path) -> Result<(), Failure> {
    // The file may not exist.
    let _ = fs::remove_file(to);
    fs::copy(from, to)
        .map(|_| ())
        .map_err(|error| Failure::new(Code::Storage, format!("{}: {error}", to.display())))
}

fn cargo() -> Command {
    Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

fn hashed(text: &str) -> u64 {
    let mut hasher = TraceHasher::new(0);
    hasher.write(text.as_bytes());
    hasher.finish()
}

fn failed(text: String) -> Failure {
    Failure::new(Code::Failed, text)
}
