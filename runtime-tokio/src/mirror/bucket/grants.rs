//! A mirror's [trust and leases](quorate_mirror::grants) in the bucket.

use std::io;

use quorate_machine::NodeId;
use quorate_mirror::grants::{Admissions, Leases};
use quorate_store::hash::Hash;
use serde::de::DeserializeOwned;

use super::{Bucket, Fetched, decode, encode};
use crate::node::content::blob_store::parse_hash;

/// The directory of the mirrors' admissions.
pub(super) const ADMISSIONS: &str = "admissions";
const LEASES: &str = "leases";
/// The directory that names the data directory from which each mirror's backup is.
const ORIGINS: &str = "origins";
/// Maximum number of mirrors that can share a bucket.
const MAX_SHARING: usize = 256;

impl Bucket {
    pub(in crate::mirror) async fn put_admissions(
        &self,
        admissions: &Admissions,
    ) -> io::Result<()> {
        self.put(&format!("{ADMISSIONS}/{}", self.me), encode(admissions)).await
    }

    /// Copies the other mirrors' admissions from the bucket that this one shares with them.
    pub(in crate::mirror) async fn copy_admissions_of_others(
        &self,
        source: &Bucket,
    ) -> io::Result<()> {
        for (mirror, admissions) in source.admissions_of_others().await? {
            self.put(&format!("{ADMISSIONS}/{mirror}"), encode(&admissions)).await?;
        }
        Ok(())
    }

    /// Returns whether this mirror has ever used the bucket.
    pub(in crate::mirror) async fn knows_me(&self) -> io::Result<bool> {
        let has_admissions = self.list(ADMISSIONS).await?.contains(&self.me.to_string());
        Ok(has_admissions || !self.stores().await?.is_empty())
    }

    /// Returns whether this backup is new, or was last written by a run that is among `origins`.
    pub(in crate::mirror) async fn has_origin(&self, origins: &[Hash]) -> io::Result<bool> {
        match self.get(&format!("{ORIGINS}/{}", self.me), decode::<Hash>).await? {
            Fetched::Intact(found) => Ok(origins.contains(&found)),
            Fetched::Missing => Ok(!self.knows_me().await?),
            Fetched::Damaged => Ok(false),
        }
    }

    pub(in crate::mirror) async fn put_origin(&self, origin: Hash) -> io::Result<()> {
        self.put(&format!("{ORIGINS}/{}", self.me), encode(&origin)).await
    }

    pub(in crate::mirror) async fn put_leases(&self, leases: &Leases) -> io::Result<()> {
        self.put(&format!("{LEASES}/{}", self.me), encode(leases)).await
    }

    /// Returns what a mirror with this one's key has left in the bucket.
    pub(in crate::mirror) async fn own_grants(&self) -> io::Result<(Admissions, Leases)> {
        Ok((self.own(ADMISSIONS).await?, self.own(LEASES).await?))
    }

    async fn own<T: DeserializeOwned + Default>(&self, directory: &str) -> io::Result<T> {
        let name = format!("{directory}/{}", self.me);
        match self.get(&name, decode).await? {
            Fetched::Intact(value) => Ok(value),
            Fetched::Missing => Ok(T::default()),
            Fetched::Damaged => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "the object {name} in {} is damaged. If you delete it, the mirror starts, but \
                     you must repeat its `mirror trust` and `mirror token --revoke`",
                    self.objects.location()
                ),
            )),
        }
    }

    /// Returns the admissions of the other mirrors. A damaged object admits nobody.
    pub(in crate::mirror) async fn admissions_of_others(
        &self,
    ) -> io::Result<Vec<(NodeId, Admissions)>> {
        let names = self.list(ADMISSIONS).await?;
        if names.len() > MAX_SHARING {
            return Err(io::Error::other(format!(
                "more than {MAX_SHARING} mirrors share the bucket: delete the objects of retired ones in {ADMISSIONS}/"
            )));
        }
        let mirrors = names.iter().filter_map(|name| parse_hash(name)).map(|id| NodeId(id.0));
        let mut all = Vec::new();
        for mirror in mirrors.filter(|mirror| *mirror != self.me).collect::<Vec<_>>() {
            let found = self.get(&format!("{ADMISSIONS}/{mirror}"), decode).await?.intact();
            all.extend(found.map(|admissions| (mirror, admissions)));
        }
        Ok(all)
    }
}
