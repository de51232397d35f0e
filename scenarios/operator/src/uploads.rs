//! The file that `shop` writes for each order, and what is promised about it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Instant, UNIX_EPOCH};

use crate::plan::{HOSTS, Host};
use crate::report::require;

/// The size of the archive's chunks.
const CHUNK_BYTES: usize = 128 << 10;

#[derive(Default)]
pub struct Uploads {
    written: BTreeSet<i64>,
    /// When each deleted order's upload was first deleted.
    deleted: BTreeMap<i64, Instant>,
    /// The orders whose upload was missing after an announced loss.
    lost: BTreeSet<i64>,
    /// The latest time at which a restored archive may have been copied. The database is copied
    /// first, so it may have a row whose upload was deleted before then.
    restored_until: Option<Instant>,
    /// The paths that were renamed or deleted before an acknowledged commit.
    pub removed: BTreeSet<String>,
    /// Whether the database may be newer than the files since the last recovery, as after a zone
    /// failover or an unfinished restore.
    pub may_be_lost: bool,
}

/// Returns an upload's path when it is written, and after it has been renamed.
fn paths(order: i64) -> [String; 2] {
    [order.to_string(), format!("old/{}/{order}", order % 3)]
}

/// A few uploads have two chunks, and share the first.
fn contents(order: i64) -> Vec<u8> {
    let mut bytes = vec![b'-'; if order % 41 == 0 { CHUNK_BYTES } else { 0 }];
    bytes.extend(format!("order {order}\n").repeat(order as usize % 50 + 1).bytes());
    bytes
}

/// Moves an upload to a subdirectory. Returns its former path, if it was still there.
pub fn rename(directory: &Path, order: i64) -> Option<String> {
    let [from, to] = paths(order);
    let to = directory.join(to);
    fs::create_dir_all(to.parent()?).and_then(|()| fs::rename(directory.join(&from), to)).ok()?;
    Some(from)
}

impl Uploads {
    pub fn write(&mut self, directory: &Path, order: i64) {
        self.written.insert(order);
        let written = File::create(directory.join(&paths(order)[0])).and_then(|mut file| {
            file.write_all(&contents(order))?;
            // The real time would make the archives of two runs differ.
            file.set_modified(UNIX_EPOCH)
        });
        require!(Durability, written.is_ok(), "shop cannot write an upload: {written:?}");
    }

    /// Deletes the upload of a deleted order. Returns its path, if it existed.
    pub fn delete(&mut self, directory: &Path, order: i64) -> Option<String> {
        self.deleted.entry(order).or_insert_with(Instant::now);
        paths(order).into_iter().find(|path| fs::remove_file(directory.join(path)).is_ok())
    }

    /// Notes a restore of an archive that was copied no later than `time`.
    pub fn restore(&mut self, time: Option<Instant>) {
        self.restored_until = self.restored_until.max(time);
    }

    fn may_be_missing(&self, order: i64) -> bool {
        let deleted = self.deleted.get(&order).zip(self.restored_until);
        self.may_be_lost
            || self.lost.contains(&order)
            || deleted.is_some_and(|(at, until)| *at <= until)
    }

    /// Checks that no row of a program's database refers to a missing or damaged file. Unless a loss
    /// `is_excused`, also checks that no rename or deletion was undone.
    pub fn check(&self, host: Host, directory: &Path, orders: &BTreeSet<i64>, is_excused: bool) {
        let name = HOSTS[host];
        for order in orders {
            let found = paths(*order).iter().find_map(|path| fs::read(directory.join(path)).ok());
            require!(
                Durability,
                found.is_some() || self.may_be_missing(*order),
                "shop on {name} has the order {order}, but not its upload"
            );
            require!(
                Durability,
                found.is_none_or(|bytes| bytes == contents(*order)),
                "the upload of the order {order} is damaged on {name}"
            );
        }
        let back = self.removed.iter().find(|path| !is_excused && directory.join(path).exists());
        require!(Durability, back.is_none(), "the removed upload {back:?} is back on {name}");
    }

    /// Starts again from the files of the only running program.
    pub fn reset(&mut self, directory: &Path, was_excused: bool) {
        if std::mem::take(&mut self.may_be_lost) {
            let is_missing =
                |order: &&i64| !paths(**order).iter().any(|it| directory.join(it).exists());
            self.lost.extend(self.written.iter().filter(is_missing));
        }
        if was_excused {
            self.removed.clear();
        }
    }
}
