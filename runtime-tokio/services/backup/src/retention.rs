//! Deletion of old backups, and of the chunks that no backup uses.

use std::time::Duration;

use quorate_repository::{Prune, Pruned, Role, Standing, TakeInventory, sequence};

use crate::error::Error;
use crate::host::Host;
use crate::layout::BACKUPS;
use crate::lock::Lock;
use crate::manifest::{Contents, Manifest};
use crate::repository::Repository;

/// Minimum number of backups that retention by age keeps, so that one wrong clock reading cannot
/// empty a repository.
const MIN_KEPT_BY_AGE: usize = 3;

/// A pause between two backups counts in full up to this length, or up to twice the usual one.
const MAX_PAUSE_MS: u64 = 86_400_000;

/// A retention policy for backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// Keep this number of the latest backups.
    Count(std::num::NonZeroUsize),
    /// Keep the backups made within this time before the latest one. An unusually long pause between
    /// two backups counts as a short one, because it may be a step of the clock.
    Age(Duration),
}

/// The result of a cleanup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// The ids of the deleted backups.
    pub deleted: Vec<String>,
    /// The total size of the deleted chunks, in bytes.
    pub freed_bytes: u64,
    /// The reason why unused chunks were left for a later cleanup, if they were.
    pub postponed: Option<String>,
    /// Whether that reason persists until an operator removes it.
    pub is_blocked: bool,
}

impl Retention {
    /// Returns the backups that expire now that `latest` exists. `all` lists all backups, oldest
    /// first.
    ///
    /// Only backups of the same series expire: same mesh, same node, and both scheduled or both
    /// manual. A rebuilt, empty machine therefore cannot displace the backups of the one it
    /// replaces. An incomplete backup never displaces a complete one, and a backup without the
    /// registry never displaces one that has it.
    #[must_use]
    pub fn expired<'a>(self, all: &'a [Manifest], latest: &Manifest) -> Vec<&'a Manifest> {
        self.expired_among(all.iter().collect(), latest)
    }

    fn expired_among<'a>(self, all: Vec<&'a Manifest>, latest: &Manifest) -> Vec<&'a Manifest> {
        let new = &latest.origin;
        let series = all.into_iter().rev().filter(|old| {
            (&old.origin.mesh, &old.origin.node, old.origin.scheduled)
                == (&new.mesh, &new.node, new.scheduled)
        });
        let series: Vec<&Manifest> = series.collect();
        let pause_ms = |later: &Manifest, earlier: &Manifest| {
            later.origin.created_ms.saturating_sub(earlier.origin.created_ms)
        };
        let mut pauses_ms: Vec<u64> = series.windows(2).map(|it| pause_ms(it[0], it[1])).collect();
        pauses_ms.sort_unstable();
        let usual_ms = pauses_ms.get(pauses_ms.len() / 2).copied().unwrap_or(0);
        let max_pause_ms = MAX_PAUSE_MS.max(usual_ms.saturating_mul(2));
        let mut next = latest;
        let mut counted_ms = 0_u64;
        let (mut newer, mut expired) = (Vec::<(bool, bool)>::new(), Vec::new());
        for old in series {
            counted_ms = counted_ms.saturating_add(pause_ms(next, old).min(max_pause_ms));
            next = old;
            let (complete, registry) = (old.is_complete(), has_registry(old));
            let covers = |new: &&(bool, bool)| (new.0 || !complete) && (new.1 || !registry);
            let rank = newer.iter().filter(covers).count();
            let is_expired = match self {
                Retention::Count(count) => rank >= count.get(),
                Retention::Age(age) => {
                    let old_ms = pause_ms(latest, old).min(counted_ms);
                    rank >= MIN_KEPT_BY_AGE && Duration::from_millis(old_ms) > age
                }
            };
            if is_expired && old.id != latest.id {
                expired.push(old);
            }
            newer.push((complete, registry));
        }
        expired
    }
}

fn has_registry(backup: &Manifest) -> bool {
    backup.parts.iter().any(|part| matches!(part.contents, Contents::Registry { .. }))
}

impl Repository {
    /// Deletes the backups that [expire](Retention::expired) now that `latest` exists. Only
    /// backups that are whole count, and only those that `latest` can replace are deleted.
    ///
    /// # Errors
    ///
    /// The storage fails. No remaining backup is affected.
    pub async fn retain(
        &self,
        retention: Retention,
        latest: &Manifest,
    ) -> Result<Collected, Error> {
        let all = self.list().await?.backups;
        let policy = |some: &[usize]| {
            let expired =
                retention.expired_among(some.iter().map(|at| &all[*at]).collect(), latest);
            expired.iter().filter_map(|old| all.iter().position(|it| it.id == old.id)).collect()
        };
        let mut ids = Vec::new();
        if let Some(own) = all.iter().position(|it| it.id == latest.id) {
            let standings = self.standings(&all, latest).await?;
            let expired = quorate_repository::expired(&standings, own, policy);
            ids.extend(expired.into_iter().map(|at| all[at].id.clone()));
        }
        self.delete(ids).await
    }

    /// Compares the backups that were just listed with `latest`, which the caller has committed.
    ///
    /// # Errors
    ///
    /// The storage fails.
    #[doc(hidden)]
    pub async fn standings(
        &self,
        all: &[Manifest],
        latest: &Manifest,
    ) -> Result<Vec<Standing>, Error> {
        let inventory = Host::new(self, None).run(&mut TakeInventory::default()).await?;
        let standing = |old: &Manifest| Standing {
            is_whole: inventory.has_all(old.chunks()),
            is_replaced: (latest.is_complete() || !old.is_complete())
                && (has_registry(latest) || !has_registry(old))
                // One that was made while `latest` was paused has newer data.
                && self.began_after.is_none_or(|last| sequence(&old.id) <= Some(last)),
        };
        Ok(all.iter().map(standing).collect())
    }

    /// Deletes backups, and then all chunks that no backup uses.
    ///
    /// # Errors
    ///
    /// The storage fails. No remaining backup is affected.
    pub async fn delete(&self, ids: Vec<String>) -> Result<Collected, Error> {
        self.delete_increments(&ids).await?;
        for id in &ids {
            self.backend.delete(&format!("{BACKUPS}/{id}")).await?;
        }
        self.backend.sync(BACKUPS).await?;
        let lock = Lock::take(&self.backend, Role::Prune).await?;
        let mut prune = Prune::new(&lock.name, self.codec.single_byte_length());
        let pruned = Host::new(self, Some(&lock)).run(&mut prune).await;
        lock.release().await;
        let pruned = pruned?;
        let is_blocked = matches!(pruned, Pruned::Blocked(_));
        let postponed = match pruned {
            Pruned::All => None,
            Pruned::Busy => Some("another backup or cleanup is in progress".into()),
            Pruned::Lapsed => Some("the repository's lock could not be renewed".into()),
            Pruned::Blocked(id) => Some(format!(
                "the manifest of backup {id} is damaged, so no space is freed until you run \
                 `quorate backup delete LOCATION --id {id}`"
            )),
        };
        Ok(Collected { deleted: ids, freed_bytes: prune.freed_bytes(), postponed, is_blocked })
    }
}
