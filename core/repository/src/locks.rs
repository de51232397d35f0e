//! The directory `locks`.
//!
//! A *lock* announces a backup or a prune, and expires. It keeps a prune from making a running
//! backup fail. A *condemnation* announces the deletion of some chunks, and never expires.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedSet;

use crate::request::{Answer, Object, Request, Sequence, Step, Stop};

/// The age at which a lock expires, by the storage's clock.
pub const LOCK_EXPIRES_MS: u64 = 120_000;

const WRITE: &str = "write-";
const COLLECT: &str = "collect-";
/// Version 0.3.0 waits for a prune whose lock lacks the `2-`.
const CONDEMNING: &str = "collect-2-";
const CONDEMNED: &str = "condemned-";

/// A condemnation names chunks by this many digits of their hash. A collision only makes a backup
/// avoid another chunk.
const DIGITS: usize = 14;
/// Maximum number of retries if the listing does not include the caller's own lock.
const MAX_MISSES: u8 = 3;

/// What the holder of a lock is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It writes a backup.
    Backup,
    /// It deletes unused chunks.
    Prune,
}

impl Role {
    /// Returns the name of a lock. `nonce` is random, and has no `-`.
    #[must_use]
    pub fn lock(self, nonce: &str) -> String {
        match self {
            Role::Backup => format!("{WRITE}{nonce}"),
            Role::Prune => format!("{CONDEMNING}{nonce}"),
        }
    }
}

/// Returns the name under which the holder of `lock` condemns chunks.
pub(crate) fn condemnation(lock: &str, chunks: &[Object]) -> String {
    let nonce = lock.strip_prefix(CONDEMNING).unwrap_or(lock);
    let digits: String = chunks.iter().map(|chunk| digits(&chunk.name)).collect();
    format!("{CONDEMNED}{nonce}-{digits}")
}

fn digits(hash: &str) -> &str {
    hash.get(..DIGITS).unwrap_or(hash)
}

/// The chunks that a prune may delete at any time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condemned(SortedSet<String>);

impl Condemned {
    pub(crate) fn of(locks: &[Object]) -> Condemned {
        let lists = locks.iter().filter_map(|it| it.name.strip_prefix(CONDEMNED)?.rsplit_once('-'));
        let all = lists.flat_map(|(_, list)| list.as_bytes().chunks(DIGITS));
        Condemned(all.map(|it| String::from_utf8_lossy(it).into_owned()).collect())
    }

    pub(crate) fn contains(&self, hash: &str) -> bool {
        self.0.contains(digits(hash))
    }
}

/// What the others are doing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Others {
    live: Vec<String>,
    pub(crate) condemned: Condemned,
}

impl Others {
    pub(crate) fn are_active(&self) -> bool {
        !self.live.is_empty()
    }

    pub(crate) fn are_pruning(&self) -> bool {
        self.live.iter().any(|name| name.starts_with(COLLECT))
    }
}

/// Looks at the others' locks, and removes the expired ones.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    lock: String,
    misses: u8,
    found: Option<Others>,
}

impl Survey {
    pub(crate) fn new(lock: &str) -> Survey {
        Survey { lock: lock.into(), misses: 0, found: None }
    }

    fn examine(&mut self, mut locks: Vec<Object>) -> Step<Others> {
        let Some(now_ms) = locks.iter().find(|it| it.name == self.lock).map(|it| it.modified_ms)
        else {
            // Another may have removed the lock while the caller was paused.
            self.misses += 1;
            return match self.misses > MAX_MISSES {
                true => Step::End(Err(Stop::Inconsistent)),
                false => Step::Ask(Request::Survey),
            };
        };
        let mut others = Others { live: Vec::new(), condemned: Condemned::of(&locks) };
        locks.retain(|it| it.name.starts_with(WRITE) || it.name.starts_with(COLLECT));
        let mut expired = Vec::new();
        for lock in locks.into_iter().filter(|it| it.name != self.lock) {
            match now_ms.abs_diff(lock.modified_ms) < LOCK_EXPIRES_MS {
                true => others.live.push(lock.name),
                false => expired.push(lock.name),
            }
        }
        if expired.is_empty() {
            return Step::End(Ok(others));
        }
        self.found = Some(others);
        Step::Ask(Request::Expire(expired))
    }
}

impl Sequence for Survey {
    type Output = Others;

    fn step(&mut self, answer: Answer) -> Step<Others> {
        match (self.found.take(), answer) {
            (Some(others), _) => Step::End(Ok(others)),
            (None, Answer::Done) => Step::Ask(Request::Survey),
            (None, Answer::Listed(locks)) => self.examine(locks),
            (None, _) => Step::End(Err(Stop::Storage)),
        }
    }
}
