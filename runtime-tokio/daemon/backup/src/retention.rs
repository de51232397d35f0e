//! Deletion of old backups, and of the chunks that no backup uses.

use std::time::Duration;

use quorate_repository::{Policy, Prune, Pruned, Role, Standing, Summary, TakeInventory};

use crate::error::Error;
use crate::host::Host;
use crate::layout::BACKUPS;
use crate::lock::Lock;
use crate::manifest::{Contents, Manifest};
use crate::repository::Repository;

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
        let summaries: Vec<_> = all.iter().map(summary).collect();
        let indexes: Vec<usize> = (0..all.len()).collect();
        let expired = self.policy().select(&summaries, &indexes, &summary(latest));
        expired.into_iter().map(|at| &all[at]).collect()
    }

    fn policy(self) -> Policy {
        match self {
            Retention::Count(count) => Policy::Count(count),
            Retention::Age(age) => Policy::Age(age),
        }
    }
}

fn summary(backup: &Manifest) -> Summary<'_, impl PartialEq> {
    let origin = &backup.origin;
    Summary {
        id: &backup.id,
        series: (&origin.mesh, &origin.node, origin.scheduled),
        created_ms: origin.created_ms,
        is_complete: backup.is_complete(),
        has_registry: backup
            .parts
            .iter()
            .any(|it| matches!(it.contents, Contents::Registry { .. })),
    }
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
        let mut ids = Vec::new();
        if let Some(own) = all.iter().position(|it| it.id == latest.id) {
            let standings = self.standings(&all, latest).await?;
            let summaries: Vec<_> = all.iter().map(summary).collect();
            let expired = retention.policy().deletions(&summaries, &standings, own);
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
        let standing = |old: &Manifest| {
            summary(old).standing(
                &summary(latest),
                self.began_after,
                inventory.has_all(old.chunks()),
            )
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
            Pruned::Blocked(id) => Some(format!(
                "the manifest of backup {id} is damaged, so no space is freed until you run \
                 `quorate backup delete LOCATION --id {id}`"
            )),
        };
        Ok(Collected { deleted: ids, freed_bytes: prune.freed_bytes(), postponed, is_blocked })
    }
}
