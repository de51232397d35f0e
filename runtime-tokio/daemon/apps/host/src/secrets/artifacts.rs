//! Keeps artifacts in the main store, each encrypted with a key that is a secret.
//!
//! As a blob, an artifact needs nothing new to be replicated and backed up, and later nodes get its
//! key as they get any secret. The definition has the digest of the plaintext, and not a random
//! name, because a snapshot relies on the same files being the same version in every cluster. The
//! costs are that a reader of the definition can test guesses at a whole artifact, and that
//! versions share no chunks in a backup.

mod format;

use bytes::Bytes;
use quorate_core::apps::program::artifact::key_prefix;
use quorate_core::apps::values::Name;
use quorate_core::entry::Link;
use quorate_core::procedures::artifacts::unneeded;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::blobs::{Download, Upload};
use quorate_runtime_tokio::node::cluster::{ClusterError, Read, WriteOptions};
use quorate_runtime_tokio::node::read::Keys;
use quorate_secrets::{Sealed, Value};

use super::{SecretError, Secrets};
use crate::registry::Registry;
pub use format::{Artifact, EncryptedCopy};
use format::{Cipher, encrypted_prefix};

/// Why an artifact cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum ArtifactError {
    /// The store has failed.
    #[error(transparent)]
    Store(Box<NodeError>),
    /// Its key cannot be stored or read.
    #[error(transparent)]
    Key(#[from] SecretError),
    /// Its contents are not the expected ones.
    #[error("the artifact does not have its digest: apply the definition file again")]
    Altered,
}

impl From<NodeError> for ArtifactError {
    fn from(error: NodeError) -> ArtifactError {
        ArtifactError::Store(Box::new(error))
    }
}

impl From<ClusterError> for ArtifactError {
    fn from(error: ClusterError) -> ArtifactError {
        ArtifactError::Key(error.into())
    }
}

/// A node's access to the artifacts.
#[derive(Clone, Debug)]
pub struct ArtifactStore {
    node: Node,
    secrets: Secrets,
}

impl ArtifactStore {
    /// Creates the handle.
    #[must_use]
    pub fn new(node: &Node) -> ArtifactStore {
        ArtifactStore { node: node.clone(), secrets: Secrets::new(node) }
    }

    /// Begins to store an artifact.
    pub async fn upload(&self, artifact: Artifact) -> Result<Writer, ArtifactError> {
        // Only earlier copies are replaced, so concurrent uploads never delete each other's.
        let copies = self.copies(&artifact.app, Read::Linearizable).await?;
        let mut replaced = Vec::from_iter(copies.into_iter().map(|(it, _)| it));
        replaced.retain(|it| it.artifact == artifact);
        let upload = self.node.upload().await?;
        Ok(Writer {
            store: self.clone(),
            copy: EncryptedCopy::new(artifact),
            replaced,
            cipher: Cipher::new(secret().to_vec().into()),
            hasher: Box::default(),
            upload,
        })
    }

    /// Returns the artifact, if this node knows where it is.
    pub async fn find(
        &self,
        artifact: &Artifact,
        read: Read,
    ) -> Result<Option<Stored>, ArtifactError> {
        let mut places = Vec::new();
        for (copy, sealed) in self.copies(&artifact.app, read).await? {
            if copy.artifact == *artifact {
                places.push((copy.store_key(), Some((copy.secret_name(), sealed))));
            }
        }
        places.push((artifact.path(), None));

        for (place, key) in places {
            if let Some(download) = self.node.read(place.as_bytes(), 0..u64::MAX).await? {
                return Ok(Some(Stored { key, download, digest: artifact.digest.clone() }));
            }
        }
        Ok(None)
    }

    /// Stores a `key` that the registry has lost, if the store still has the copy. Returns whether it has.
    pub async fn recover(&self, copy: &EncryptedCopy, key: &Value) -> Result<bool, ArtifactError> {
        let is_stored = self.node.get(copy.store_key().as_bytes()).await?.is_some();
        if is_stored {
            self.secrets.set(&copy.secret_name(), key).await?;
        }
        Ok(is_stored)
    }

    /// Deletes the artifacts that `app` no longer needs, and their keys.
    pub async fn prune(&self, registry: &Registry, app: &Name) -> Result<(), ArtifactError> {
        let mut others = self.list(key_prefix(app)).await?;
        others.extend(self.list(encrypted_prefix(app)).await?);
        let copies = self.copies(app, Read::Linearizable).await?;
        // What remains is plain, or has no key because its upload has not finished.
        others.retain(|(key, _)| copies.iter().all(|(copy, _)| copy.store_key() != *key));

        let mut uploads = others.clone();
        uploads.extend(copies.iter().map(|(copy, key)| (copy.artifact.path(), key.set_ms)));
        let unneeded = unneeded(registry, app, &uploads).await?;

        for (copy, _) in &copies {
            if unneeded.contains(&copy.artifact.path().as_str()) {
                self.delete(copy).await?;
            }
        }
        for (key, _) in &others {
            if unneeded.contains(&key.as_str()) {
                self.delete_blob(key).await?;
            }
        }
        Ok(())
    }

    /// Returns the encrypted artifacts of `app` that the registry knows, each with its key.
    async fn copies(
        &self,
        app: &Name,
        read: Read,
    ) -> Result<Vec<(EncryptedCopy, Sealed)>, ClusterError> {
        let known = self.secrets.load(read).await?;
        let all = known.all().filter_map(|(name, sealed)| {
            let copy = EncryptedCopy::of_secret(name).filter(|it| it.artifact.app == *app)?;
            Some((copy, sealed.clone()))
        });
        Ok(all.collect())
    }

    /// Returns the store's keys with `prefix`, each with the time at which it was written.
    async fn list(&self, prefix: String) -> Result<Vec<(String, u64)>, ArtifactError> {
        let keys = Keys { prefix: prefix.into_bytes(), from: None, to: None };
        let snapshot = self.node.snapshot().await?;
        let mut all = Vec::new();
        for item in snapshot.page(&keys, None).await? {
            let heads = snapshot.heads(&item.key).await?;
            let at_ms = heads.iter().map(|it| it.written.0).max().unwrap_or_default();
            all.push((String::from_utf8_lossy(&item.key).into_owned(), at_ms));
        }
        Ok(all)
    }

    /// The key goes first. The next prune finds a blob that is left without one.
    async fn delete(&self, copy: &EncryptedCopy) -> Result<(), ArtifactError> {
        let key = super::key(&copy.secret_name());
        self.secrets.cluster.delete(key, WriteOptions::default()).await?;
        self.delete_blob(&copy.store_key()).await
    }

    async fn delete_blob(&self, key: &str) -> Result<(), ArtifactError> {
        if self.node.get(key.as_bytes()).await?.is_some() {
            self.node.delete(key.as_bytes()).await?;
        }
        Ok(())
    }
}

/// An upload in progress. Dropping it discards the data.
#[derive(Debug)]
pub struct Writer {
    store: ArtifactStore,
    copy: EncryptedCopy,
    /// A command uploads an artifact again only if it cannot be read from these.
    replaced: Vec<EncryptedCopy>,
    cipher: Cipher,
    hasher: Box<blake3::Hasher>,
    upload: Upload,
}

impl Writer {
    /// Encrypts and appends a piece of the archive.
    pub async fn write(&mut self, piece: &[u8]) -> Result<(), ArtifactError> {
        self.hasher.update(piece);
        let encrypted = self.cipher.apply(piece);
        Ok(self.upload.write(encrypted).await.map_err(NodeError::from)?)
    }

    /// Publishes the artifact and its key. Returns the store's entry.
    pub async fn finish(self) -> Result<Link, ArtifactError> {
        let Writer { store, copy, replaced, cipher, hasher, upload } = self;
        if hasher.finalize().to_string() != copy.artifact.digest {
            return Err(ArtifactError::Altered);
        }

        let (reference, _pin) = upload.finish().await.map_err(NodeError::from)?;
        let link = store.node.put(copy.store_key().as_bytes(), reference.text().as_bytes()).await?;
        store.secrets.set(&copy.secret_name(), &cipher.key).await?;

        for earlier in &replaced {
            store.delete(earlier).await?;
        }
        store.delete_blob(&copy.artifact.path()).await?;
        Ok(link)
    }
}

/// An artifact in the store.
#[derive(Debug)]
pub struct Stored {
    /// The name and the record of the secret that decrypts it. An artifact of 0.3.0 has none.
    pub key: Option<(String, Sealed)>,
    download: Download,
    digest: String,
}

impl Stored {
    /// Begins to read it, given the value of its [`key`](Self::key).
    #[must_use]
    pub fn read(self, key: Option<Value>) -> Reader {
        assert_eq!(key.is_some(), self.key.is_some(), "exactly an encrypted artifact needs a key");
        let Stored { download, digest, .. } = self;
        Reader { download, digest, cipher: key.map(Cipher::new), hasher: Box::default() }
    }
}

/// Decrypts and verifies an artifact.
#[derive(Debug)]
pub struct Reader {
    download: Download,
    digest: String,
    cipher: Option<Cipher>,
    hasher: Box<blake3::Hasher>,
}

impl Reader {
    /// Returns the next piece of the archive. The pieces are authentic only once this has returned `None`.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ArtifactError> {
        let Some(piece) = self.download.next().await.map_err(NodeError::from)? else {
            let is_authentic = self.hasher.finalize().to_string() == self.digest;
            return if is_authentic { Ok(None) } else { Err(ArtifactError::Altered) };
        };
        let piece = match &mut self.cipher {
            Some(cipher) => cipher.apply(&piece),
            None => piece,
        };
        self.hasher.update(&piece);
        Ok(Some(piece))
    }
}
