//! A directory that lacks acknowledged files never replaces the archive, and changes to the files of a
//! stopped program count.

use std::cell::RefCell;

use quorate_core::replication::files::memo::{Found, Memo, Probe, Stored};
use quorate_core::replication::files::startup::{Action, next_generation, restored_generation};
use quorate_core::replication::files::{Contents, Entry, Path, Stamp, Tree};
use quorate_sim::{Rng, ensure};

use super::crash::Lifetime;
use crate::fuzz::Mark;

const ROOT_DEVICE: u64 = 1;
const MOUNTED: Found = Found::Directory((2, 1));
const MOUNT_POINT: Found = Found::Directory((ROOT_DEVICE, 0));

/// One node, whose directory `root` has a subdirectory `root/volume` with one file.
#[derive(Debug)]
struct Node {
    /// Empty on a platform that does not tell.
    boot: String,
    stored: Option<Stored>,
    archive_generation: i64,
    inode: u64,
    is_empty: bool,
    volume: Found,
    volume_has_files: bool,
    /// Whether the directory has everything that the archive has.
    is_complete: bool,
    /// Whether the program has stopped here, and nothing has happened since.
    is_undisturbed: bool,
}

impl Probe for Node {
    fn id(&self) -> (u64, u64) {
        (ROOT_DEVICE, self.inode)
    }

    fn is_empty(&self) -> bool {
        self.is_empty
    }

    fn lookup(&self, _: &Path) -> Found {
        self.volume
    }

    fn has_files_in(&self, _: &Path) -> bool {
        self.volume_has_files
    }
}

impl Node {
    fn tree(&self) -> Tree {
        let entry = |contents, file| Entry {
            contents,
            stamp: Stamp { file, ..Stamp::default() },
            ..Entry::default()
        };
        let volume = if let Found::Directory(id) = self.volume { id } else { (0, 0) };
        Tree::from([
            (b"root".to_vec(), entry(Contents::Directory, self.id())),
            (b"root/volume".to_vec(), entry(Contents::Directory, volume)),
            (b"root/volume/file".to_vec(), entry(Contents::File(Vec::new()), (volume.0, 9))),
        ])
    }

    fn store(&mut self, generation: Option<i64>, tree: Tree) {
        let entries = tree.into_iter().map(|(path, it)| (path, it.contents, it.stamp));
        self.stored = Some((self.boot.clone(), generation, entries.collect()));
    }

    fn run(&mut self, rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
        let key = b"root".to_vec();
        let generation = self.archive_generation;
        let stored = self.stored.clone();
        let mut memo = stored.map_or_default(|it| Memo::from_stored(it, &self.boot));
        if self.stored.as_ref().is_some_and(|it| it.0 != self.boot) {
            let is_reread = memo.tree.values().all(|it| it.stamp == Stamp::default());
            ensure(is_reread, "every file is read after a reboot", "no stamps", "some")?;
        }
        let is_own = memo.continues(generation);
        let imports =
            memo.situation(&key, self, &self.tree(), generation, false).decide() == Action::Import;
        let shown = format!("{self:?}");
        let promise = "an incomplete directory never replaces the archive";
        ensure(self.is_complete || !imports, promise, "an extraction", &shown)?;
        let promise = "changes to a stopped program's files count";
        ensure(imports || !self.is_undisturbed, promise, "an import", &shown)?;
        self.is_undisturbed = false;
        if imports {
            mark("imported");
        } else {
            if memo.invalidate(&[key], generation) {
                self.store(memo.generation, memo.tree);
            }
            self.is_empty = false;
            self.volume_has_files = true;
            if self.volume == Found::Nothing {
                self.volume = MOUNT_POINT;
            }
            self.is_complete = !rng.one_in(3);
            if !self.is_complete {
                return Ok(());
            }
        }
        let first = if is_own { generation } else { rng.next_u64().cast_signed() };
        self.archive_generation = next_generation(first);
        self.is_undisturbed = !rng.one_in(4);
        self.store(self.is_undisturbed.then_some(self.archive_generation), self.tree());
        self.is_undisturbed &= !self.boot.is_empty();
        Ok(())
    }

    /// Makes the directory lack something that the archive has.
    fn disturb(&mut self, rng: &mut Rng) {
        match rng.below(7) {
            // Another node runs the program.
            0 => self.archive_generation = rng.next_u64().cast_signed(),
            1 => self.archive_generation = restored_generation(self.archive_generation),
            // A reboot loses what was not fsynced.
            2 if self.boot.is_empty() => {}
            2 => self.boot.push('+'),
            // An old copy takes the directory's place.
            3 => self.inode += 1,
            4 => self.is_empty = true,
            _ if self.volume == MOUNTED => {
                self.volume = rng.any(&[MOUNT_POINT, Found::Nothing]);
                self.volume_has_files = false;
            }
            _ => return,
        }
        self.is_complete = false;
        self.is_undisturbed = false;
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut node = Node {
        boot: rng.any(&["", "boot", "boot", "boot"]).to_owned(),
        stored: None,
        archive_generation: 0,
        inode: 1,
        is_empty: false,
        volume: MOUNTED,
        volume_has_files: true,
        is_complete: false,
        is_undisturbed: false,
    };
    for _ in 0..20 {
        if rng.one_in(3) {
            node.disturb(rng);
        } else {
            node.run(rng, mark)?;
        }
    }
    Ok(())
}

/// A repair of damaged files is interrupted at any step.
pub(super) fn check_repair(rng: &mut Rng) -> Result<(), String> {
    let memo = Memo { generation: Some(7), tree: Tree::new() };
    let lifetime = RefCell::new(Lifetime::draw(rng, 4));
    let mut stored = memo.generation;
    let mut is_half_written = false;
    let store = |generation| lifetime.borrow_mut().step().map(|()| stored = generation);
    let repair = || {
        is_half_written = true;
        lifetime.borrow_mut().step().map(|()| is_half_written = false)
    };
    let is_complete = memo.around_repair(store, repair).is_ok();
    let is_imported = Memo { generation: stored, ..memo }.continues(7);
    let promise = "a half-repaired directory is never imported, and a repaired one still is";
    ensure(
        if is_complete { is_imported } else { !(is_half_written && is_imported) },
        promise,
        is_complete,
        is_imported,
    )
}
