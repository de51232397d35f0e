//! A deploy brings its files, and never loses one that a service has written, wherever it crashes.

use quorate_core::apps::stack::delivery::{
    DIRECTORY, Delivery, Listing, Outcome, Place, Record, Settings,
};
use quorate_sim::{Rng, ensure, require};

use super::crash::{Crash, Lifetime};
use crate::fuzz::Mark;

type Path = &'static str;

const ARTIFACTS: [Path; 3] = ["first", "second", "third"];
/// No artifact has this file.
const UPLOAD: Path = "upload";

#[derive(Debug)]
struct Volume {
    entries: Listing<Path>,
    set_aside: Listing<Path>,
    record: Record<Path>,
    lifetime: Lifetime,
}

impl Place<Path> for Volume {
    type Error = Crash;

    fn describe(&self, path: &Path) -> Result<Option<String>, Crash> {
        Ok(self.entries.get(path).cloned())
    }

    fn is_file(&self, path: &Path) -> bool {
        self.entries.get(path).is_some_and(|it| it != DIRECTORY)
    }

    fn is_directory(&self, path: &Path) -> Result<bool, Crash> {
        Ok(self.entries.get(path).is_some_and(|it| it == DIRECTORY))
    }

    fn is_empty(&self, path: &Path) -> Result<bool, Crash> {
        let has_entries = self.entries.keys().any(|it| it != path && it.starts_with(path));
        Ok(!self.is_file(path) && !has_entries)
    }

    fn files_with_data(&self) -> Result<Vec<Path>, Crash> {
        Ok(self.entries.keys().copied().filter(|it| self.is_file(it)).collect())
    }

    fn shown(&self, path: &Path) -> Path {
        path
    }

    fn remove(&mut self, path: &Path) -> Result<(), Crash> {
        self.lifetime.step()?;
        self.entries.retain(|it, _| !it.starts_with(path));
        Ok(())
    }

    fn set_aside(&mut self, path: &Path) -> Result<(), Crash> {
        self.lifetime.step()?;
        if let Some(contents) = self.entries.get(path) {
            self.set_aside.entry(path).or_insert_with(|| contents.clone());
        }
        Ok(())
    }

    fn install(&mut self, path: &Path, contents: &str) -> Result<(), Crash> {
        self.lifetime.step().map(|()| drop(self.entries.insert(path, contents.to_owned())))
    }

    fn write_record(&mut self, record: &Record<Path>) -> Result<(), Crash> {
        self.lifetime.step().map(|()| self.record = record.clone())
    }
}

fn artifact(rng: &mut Rng) -> Listing<Path> {
    let mut listing = Listing::from([("", DIRECTORY.to_owned())]);
    for path in ["a", "b", "d/e"] {
        if !rng.one_in(4) {
            listing.insert(path, format!("version {}", rng.below(3)));
        }
    }
    if listing.contains_key("d/e") {
        listing.insert("d", DIRECTORY.to_owned());
    }
    listing
}

struct Stack {
    settings: Settings,
    volume: Volume,
    /// The files that services have written, and that must stay.
    written: Listing<Path>,
    /// The files that came with a take-over, and that may be set aside.
    adopted: Listing<Path>,
    /// Whether the place may have a file that the last deploy has not brought.
    may_conflict: bool,
}

impl Stack {
    fn write(&mut self, rng: &mut Rng) {
        let has_directory = self.volume.entries.contains_key("d");
        let path = rng.any(&["a", UPLOAD, if has_directory { "d/upload" } else { "b" }]);
        let contents = format!("data {}", rng.next_u64());
        self.volume.entries.insert(path, contents.clone());
        self.adopted.remove(path);
        self.may_conflict = true;
        if !self.settings.overwrites || path.ends_with(UPLOAD) {
            self.written.insert(path, contents);
        }
    }

    fn deploy(
        &mut self,
        name: Path,
        shipped: &Listing<Path>,
        mark: Mark<'_>,
    ) -> Result<(), String> {
        let Stack { settings, volume, .. } = self;
        let keeps_files = settings.is_writable && !settings.overwrites;
        let before = volume.entries.clone();
        let mut outcome = Ok(Outcome::Current);
        if volume.record.artifact != name {
            let delivery = Delivery::new(*settings, volume.record.clone(), name, shipped.clone());
            self.may_conflict |= delivery.leftover(volume).is_some();
            outcome = delivery.perform(volume);
        }
        let shown = format!("{outcome:?} of {shipped:?} in {volume:?}, with {settings:?}");
        let is_in = |all: &Listing<Path>, (path, it): (&Path, &String)| all.get(path) == Some(it);
        let is_kept = self.written.iter().all(|it| is_in(&volume.entries, it));
        ensure(is_kept, "a deploy keeps what services have written", "their files", &shown)?;
        let is_saved = |it| is_in(&volume.entries, it) || is_in(&volume.set_aside, it);
        ensure(self.adopted.iter().all(is_saved), "a take-over loses no file", "a copy", &shown)?;
        let has_all = before.keys().all(|it| volume.entries.contains_key(it));
        ensure(has_all || !keeps_files, "nothing is deleted among data", "all paths", &shown)?;
        if !volume.set_aside.is_empty() {
            mark("set aside");
        }
        match outcome {
            Ok(Outcome::Conflict(_)) => {
                mark("conflict");
                let promise = "an interrupted deploy is not taken for a service";
                ensure(self.may_conflict, promise, "an update", &shown)?;
                require("a conflict changes nothing", &before, &volume.entries)
            }
            Ok(_) if !settings.is_writable => {
                require("a read-only place has the deployed files", shipped, &volume.entries)
            }
            Ok(outcome) if outcome == Outcome::Update || !self.may_conflict => {
                let is_delivered = shipped.iter().all(|it| is_in(&volume.entries, it));
                ensure(is_delivered, "a deploy brings its files", "all of them", &shown)
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let artifacts = ARTIFACTS.map(|name| (name, artifact(rng)));
    let is_writable = !rng.one_in(3);
    let overwrites = is_writable && rng.one_in(3);
    let is_taken_over = is_writable && !overwrites && rng.one_in(2);
    let (first, original) = &artifacts[0];
    let empty = Listing::from([("", DIRECTORY.to_owned())]);
    let mut stack = Stack {
        settings: Settings { is_writable, overwrites, is_taken_over },
        volume: Volume {
            entries: if is_taken_over { original.clone() } else { empty },
            set_aside: Listing::new(),
            record: Record::default(),
            lifetime: Lifetime::UNLIMITED,
        },
        written: Listing::new(),
        adopted: if is_taken_over { original.clone() } else { Listing::new() },
        may_conflict: false,
    };
    if is_taken_over {
        stack.deploy(first, original, mark)?;
    }
    for _ in 0..10 {
        if is_writable && rng.one_in(6) {
            stack.write(rng);
        }
        let (name, shipped) = rng.any(&artifacts);
        stack.volume.lifetime = Lifetime::draw(rng, 6);
        stack.deploy(name, &shipped, mark)?;
    }
    Ok(())
}
