//! Verifies a snapshot file, and finds the latest value of each key in it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;
use quorate_control::protocol::{Code, Failure};
use quorate_core::machine::WallTime;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::users::{Mode, Role, User, Users};
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::{Item, kv};
use sha2::{Digest, Sha256};
use tracing::warn;

use super::pages::{Reader, malformed};
use super::{
    AUTH, AUTH_ENABLED, COMPACTED, HASH_BYTES, KEYS, LEASES, META, REVISION_BYTES, ROLES, SAVED_AT,
    StoredLease, StoredRole, StoredUser, USERS,
};
use crate::kv::lease_id;
use crate::lease::MIN_TTL_S;
use crate::proto::KeyValue;
use crate::users::mode;

/// A database's length is a multiple of this.
const SECTOR_BYTES: u64 = 512;
/// Maximum length of a key in a message, in bytes.
const MAX_QUOTED_BYTES: usize = 200;
/// Stands in for the time of a snapshot that has none, so that a later restore still starts at a
/// higher revision. It is the start of 2026, before Quorate wrote any snapshot.
const EARLIEST_SAVED_AT: WallTime = WallTime(1_767_225_600_000);

/// Where a key's latest [`KeyValue`] is in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location {
    offset: u64,
    pub(crate) length: usize,
    /// Its lease, or 0.
    pub(crate) lease: i64,
    /// The file is read again when it is loaded, and may have changed.
    checksum: u32,
}

/// A snapshot that is intact, and fits the registry's limits. The values stay in the file.
pub(crate) struct SnapshotFile {
    path: PathBuf,
    file: File,
    pub(crate) hash: [u8; HASH_BYTES],
    pub(crate) revision: u64,
    /// It was saved at this time or later.
    pub(crate) saved_at: WallTime,
    /// In the order of the keys.
    pub(crate) keys: Vec<Location>,
    /// An upper bound on the size of the keys and values.
    pub(crate) bytes: u64,
    /// Each lease's TTL, in milliseconds.
    pub(crate) leases: BTreeMap<i64, u64>,
    pub(crate) users: Users,
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    let code = if error.kind() == io::ErrorKind::NotFound { Code::NotFound } else { Code::Refused };
    Failure::new(code, format!("cannot use the snapshot {}: {error}", path.display()))
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

fn decode<M: Message + Default>(bytes: &[u8]) -> io::Result<M> {
    M::decode(bytes).map_err(|error| malformed(&error.to_string()))
}

fn revision_of(key: &[u8]) -> io::Result<u64> {
    let revision = key.first_chunk().filter(|_| key.len() >= REVISION_BYTES);
    revision.map(|it| u64::from_be_bytes(*it)).ok_or_else(|| malformed("a revision is too short"))
}

/// Returns the length of the database in a file, and the hash that follows it.
fn trailer(file: &File) -> io::Result<(u64, [u8; HASH_BYTES])> {
    let length = file.metadata()?.len();
    if length < SECTOR_BYTES || length % SECTOR_BYTES != HASH_BYTES as u64 {
        return Err(invalid(
            "it does not end with a hash, so it is truncated, compressed or a copy of a data \
             directory's file: use the file that `etcdctl snapshot save` wrote",
        ));
    }
    let mut hash = [0; HASH_BYTES];
    let bytes = length - HASH_BYTES as u64;
    file.read_exact_at(&mut hash, bytes)?;
    Ok((bytes, hash))
}

/// Returns the hash at the end of a snapshot, without verifying it, or `None` if there is no file.
pub(crate) fn stored_hash(path: &Path) -> Result<Option<[u8; HASH_BYTES]>, Failure> {
    match File::open(path).and_then(|file| trailer(&file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(|(_, hash)| Some(hash)).map_err(|error| unusable(path, &error)),
    }
}

/// Checks that a cluster can be founded from the snapshot at `path`.
///
/// # Errors
///
/// The file is damaged, or has a key, a value or a lease beyond the registry's limits.
pub fn verify_snapshot(path: &Path) -> Result<(), Failure> {
    SnapshotFile::open(path).map(drop)
}

impl SnapshotFile {
    pub(crate) fn open(path: &Path) -> Result<SnapshotFile, Failure> {
        SnapshotFile::read(path).map_err(|error| unusable(path, &error))
    }

    fn read(path: &Path) -> io::Result<SnapshotFile> {
        let file = File::open(path)?;
        let (length, hash) = trailer(&file)?;
        if hash_of(&mut (&file).take(length))? != hash {
            return Err(invalid("it does not match its hash, so it is truncated or altered"));
        }
        let reader = Reader::new(&file, length)?;
        let leases = read_leases(&reader)?;
        let (last_change, keys) = read_keys(&reader, &leases)?;
        let mut revision = last_change.max(1);
        let mut saved_at = EARLIEST_SAVED_AT;
        reader.bucket(META, &mut |key, value, _| {
            if key == COMPACTED {
                revision = revision.max(revision_of(value)?);
            } else if key == SAVED_AT {
                let time =
                    value.try_into().map_err(|_| malformed("its time is not 8 bytes long"))?;
                saved_at = saved_at.max(WallTime(u64::from_be_bytes(time)));
            }
            Ok(())
        })?;
        let users = read_users(&reader)?;
        let bytes = keys.iter().map(|key| key.length as u64).sum();
        Ok(SnapshotFile {
            path: path.to_owned(),
            file,
            hash,
            revision,
            saved_at,
            keys,
            bytes,
            leases,
            users,
        })
    }

    /// Reads some keys, and returns them in order.
    pub(crate) fn items(&self, locations: &[Location]) -> Result<Vec<Item>, Failure> {
        let read = |location: &Location| {
            let mut bytes = vec![0; location.length];
            self.file.read_exact_at(&mut bytes, location.offset)?;
            if crc32fast::hash(&bytes) != location.checksum {
                return Err(invalid("it has changed since it was verified"));
            }
            let stored: KeyValue = decode(&bytes)?;
            Ok(Item {
                key: stored.key,
                value: stored.value,
                create_revision: stored.create_revision.cast_unsigned(),
                mod_revision: stored.mod_revision.cast_unsigned(),
                version: stored.version.cast_unsigned(),
                lease: (location.lease != 0).then(|| lease_id(location.lease)),
            })
        };
        let items: io::Result<Vec<Item>> = locations.iter().map(read).collect();
        let mut items = items.map_err(|error| unusable(&self.path, &error))?;
        items.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Ok(items)
    }
}

fn hash_of(input: &mut dyn Read) -> io::Result<[u8; HASH_BYTES]> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        match input.read(&mut buffer)? {
            0 => return Ok(hasher.finalize().into()),
            length => hasher.update(&buffer[..length]),
        }
    }
}

fn read_leases(reader: &Reader<'_>) -> io::Result<BTreeMap<i64, u64>> {
    let mut leases = BTreeMap::new();
    reader.bucket(LEASES, &mut |_, value, _| {
        let StoredLease { id, ttl } = decode(value)?;
        if id <= 0 {
            return Err(invalid(format!("the lease {id} has a negative id: revoke it in etcd")));
        }
        let ttl_ms = ttl.max(MIN_TTL_S).cast_unsigned().saturating_mul(1_000);
        leases.insert(id, ttl_ms.min(kv::MAX_TTL_MS));
        Ok(())
    })?;
    if leases.len() > kv::MAX_LEASES {
        return Err(invalid(format!("it has more than {} leases", kv::MAX_LEASES)));
    }
    Ok(leases)
}

fn quoted(key: &[u8]) -> impl std::fmt::Display {
    key[..key.len().min(MAX_QUOTED_BYTES)].escape_ascii()
}

/// The registry would refuse such a key too, but only after the cluster is founded.
fn has_possible_revisions(stored: &KeyValue, revision: u64) -> bool {
    let KeyValue { create_revision: created, mod_revision: modified, version, .. } = *stored;
    (1..=modified).contains(&created)
        && modified.cast_unsigned() <= revision
        && (1..=modified - created + 1).contains(&version)
}

/// Returns the revision of the last change, and the keys that exist after it.
fn read_keys(reader: &Reader<'_>, leases: &BTreeMap<i64, u64>) -> io::Result<(u64, Vec<Location>)> {
    let mut revision = 0;
    // Each with the length of its value.
    let mut latest = BTreeMap::<Vec<u8>, (Location, usize)>::new();
    let has_keys = reader.bucket(KEYS, &mut |change, bytes, offset| {
        revision = revision_of(change)?;
        let stored: KeyValue = decode(bytes)?;
        if change.len() > REVISION_BYTES {
            latest.remove(&stored.key[..]);
            return Ok(());
        }
        // `etcdutl snapshot restore --bump-revision` raises the revision with a record that has no key.
        if stored.key.is_empty() {
            return Ok(());
        }
        if !has_possible_revisions(&stored, revision) {
            let key = quoted(&stored.key);
            return Err(malformed(&format!("the revisions of `{key}` contradict each other")));
        }
        // etcd too keeps a key whose lease it does not find.
        let lease = if leases.contains_key(&stored.lease) { stored.lease } else { 0 };
        let checksum = crc32fast::hash(bytes);
        let location = Location { offset, length: bytes.len(), lease, checksum };
        latest.insert(stored.key.to_vec(), (location, stored.value.len()));
        Ok(())
    })?;
    if !has_keys {
        return Err(malformed("it has no bucket of keys"));
    }
    let mut keys = Vec::with_capacity(latest.len());
    for (key, (location, value_bytes)) in latest {
        let quoted = quoted(&key);
        if key.starts_with(kv::RESERVED_PREFIX) {
            warn!("the snapshot's key `{quoted}` is reserved, and is left out");
        } else if key.len() > kv::MAX_KEY_BYTES || value_bytes > kv::MAX_VALUE_BYTES {
            return Err(invalid(format!(
                "`{quoted}` exceeds the limit of {} bytes for a key or {} for a value: shrink or \
                 delete it in etcd",
                kv::MAX_KEY_BYTES,
                kv::MAX_VALUE_BYTES
            )));
        } else {
            keys.push(location);
        }
    }
    Ok((revision, keys))
}

fn read_users(reader: &Reader<'_>) -> io::Result<Users> {
    let mut all = Users::default();
    reader.bucket(AUTH, &mut |key, value, _| {
        all.is_enabled |= key == AUTH_ENABLED && value == [1];
        Ok(())
    })?;
    reader.bucket(USERS, &mut |_, value, _| {
        let StoredUser { name, password, roles, options } = decode(value)?;
        let hash =
            String::from_utf8(password.into()).map_err(|_| malformed("a hash is no text"))?;
        let has_password = !options.is_some_and(|it| it.no_password);
        let mut user = User::new(has_password.then_some(hash), secret());
        user.roles = roles.into_iter().collect();
        all.users.insert(name, user);
        Ok(())
    })?;
    reader.bucket(ROLES, &mut |_, value, _| {
        let StoredRole { name, permissions } = decode(value)?;
        let known = permissions.iter().filter_map(|it| Some((it, mode(it)?)));
        let mut role = Role::new();
        // etcd can have several entries for one range, and grants all of them.
        for (permission, mode) in known {
            let keys = (permission.key.to_vec(), permission.range_end.to_vec());
            let granted = role.entry(keys).or_insert(mode);
            if *granted != mode {
                *granted = Mode::ReadWrite;
            }
        }
        all.roles.insert(name, role);
        Ok(())
    })?;
    if all.encode().len() > kv::MAX_VALUE_BYTES {
        return Err(invalid("its users and roles take more than 1.5 MiB"));
    }
    Ok(all)
}
