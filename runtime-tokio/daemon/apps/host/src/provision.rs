//! What a node provides before it starts a program: the artifact's files or the image, and the secrets.
//!
//! An artifact is extracted again once in each run of the node, from its encrypted blob in the store, and
//! again if its files have changed or are damaged, or its program keeps failing. So they need no fsync.

mod extracted;
pub(crate) mod neighbours;
mod removal;
pub(crate) mod scrub;
mod sealed_env;
mod stack;

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nix::unistd::geteuid;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::values::Name;
use quorate_platform::users;
use quorate_programs::artifact::checksums::Checksums;
use quorate_programs::artifact::{Census, writes};
use quorate_programs::backend::find_user;
use quorate_programs::backend::images::ImageError;
use quorate_programs::backend::stack::StackError;
use quorate_programs::executable::{self, Defect};
use quorate_programs::host_name::{self, HostNameError};
use quorate_programs::images::{Images, Need};
use quorate_programs::libraries::Libraries;
use quorate_programs::private::SECRETS;
use quorate_programs::redaction::Redactor;
use quorate_programs::{artifact, private};
use quorate_replica_host::databases::damage::DamageReporter;
use quorate_replica_host::databases::path_of;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::disk::promised;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_runtime_tokio::task;
use quorate_secrets::Value;
use tokio::sync::{OnceCell, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::RETRY;
use crate::secrets::artifacts::{Artifact, ArtifactError, ArtifactStore, Reader};
use crate::secrets::{SecretError, Secrets};
use extracted::{Artifacts, Contents};
use removal::{discard_artifacts, empty_trash, remove};

/// The directory of the extracted artifacts, in an application's directory.
const ARTIFACTS: &str = "artifacts";
/// The directory of the secrets' files in a container.
const SECRETS_INSIDE: &str = "/run/secrets";
/// How long to wait for an artifact's entry and for its key, which may arrive after the definition.
const KEY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an artifact is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The program is about to start.
    Start,
    /// The node is a standby.
    Standby,
    /// A definition is about to be applied, while the program may be running from the same files.
    Deploy,
}

/// When an extraction deletes the artifacts that it has discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deletion {
    /// Afterwards, so that the program does not wait for it.
    Later,
    /// Before it writes anything: on a full disk, and in a deploy, whose switchover and rollback would
    /// otherwise wait for the disk.
    First,
}

/// Why a node cannot provide what a program needs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProvisionError {
    #[error("its artifact is not in this node's store: apply the definition file again")]
    Missing,
    #[error(
        "cannot fetch its artifact: {0}. If no node has it intact, apply the definition file again"
    )]
    Fetch(Box<NodeError>),
    #[error(
        "its artifact does not have the digest in the definition: apply the definition file again"
    )]
    Altered,
    #[error(
        "no running node has encrypted its artifact's key for this one: start a node that has run \
         applications, or apply the definition file again"
    )]
    NoArtifactKey,
    #[error("cannot extract its artifact: {0}")]
    Disk(#[from] io::Error),
    #[error("`{0}` in its artifact {1}")]
    Program(String, Defect),
    #[error(transparent)]
    Closed(#[from] private::Closed),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    HostName(#[from] HostNameError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Stack(#[from] StackError),
    #[error(transparent)]
    Neighbour(#[from] neighbours::Conflict),
    #[error("its Compose project cannot be read, so run `quorate deploy` again: {0}")]
    ProjectSecret(SecretError),
}

impl From<NodeError> for ProvisionError {
    fn from(error: NodeError) -> ProvisionError {
        ProvisionError::Fetch(Box::new(error))
    }
}

impl From<ArtifactError> for ProvisionError {
    fn from(error: ArtifactError) -> ProvisionError {
        match error {
            ArtifactError::Store(error) => ProvisionError::Fetch(error),
            ArtifactError::Key(error) => ProvisionError::Secret(error),
            ArtifactError::Altered => ProvisionError::Altered,
        }
    }
}

/// The artifacts and secrets of a node's applications. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Provisions {
    pub(crate) node: Node,
    /// The directory of all applications.
    pub(crate) folder: PathBuf,
    pub(crate) libraries: Libraries,
    pub(crate) images: Images,
    guard: PathBuf,
    /// Set once a trial of a host name has succeeded.
    has_host_names: Arc<OnceCell<()>>,
    artifacts: Arc<Mutex<BTreeMap<Name, Arc<Artifacts>>>>,
    /// The directories in which the scrubber has found damage.
    damaged: watch::Sender<BTreeMap<Name, (PathBuf, DamageReporter)>>,
    /// The secrets with which each program was last started.
    secrets: Arc<Mutex<BTreeMap<Name, BTreeMap<SecretName, Value>>>>,
    /// The same for the variables from `env_file`.
    sealed_env: Arc<Mutex<BTreeMap<Name, BTreeMap<String, Value>>>>,
    /// The same for stacks.
    of_stacks: Arc<Mutex<BTreeMap<Name, Redactor>>>,
}

impl Provisions {
    pub(crate) fn new(node: Node, images: Images, folder: PathBuf, guard: PathBuf) -> Provisions {
        Provisions {
            node,
            folder,
            libraries: Libraries::default(),
            images,
            guard,
            has_host_names: Arc::default(),
            artifacts: Arc::default(),
            damaged: watch::Sender::default(),
            secrets: Arc::default(),
            sealed_env: Arc::default(),
            of_stacks: Arc::default(),
        }
    }

    /// Provides everything for a start of the program.
    pub(crate) async fn prepare(&self, definition: &Definition) -> Result<(), ProvisionError> {
        self.stage(definition, Purpose::Start).await?;
        lock(&self.of_stacks).remove(&definition.name);
        for image in definition.images() {
            self.images.provide(image, Need::Defined).await?;
        }
        if let Some(stack) = &definition.stack {
            let values = self.open_project(stack).await?.confidential_values();
            lock(&self.of_stacks).insert(definition.name.clone(), values.into_iter().collect());
        }
        self.link_data(definition).await?;
        let secrets = self.open_secrets(definition).await?;
        lock(&self.secrets).insert(definition.name.clone(), secrets);
        let variables = self.open_sealed_env(definition).await?.into_iter();
        let variables = variables.map(|(name, value)| (name, Value::from(value.into_bytes())));
        lock(&self.sealed_env).insert(definition.name.clone(), variables.collect());
        Ok(())
    }

    /// Lets the program find its directories and databases by their relative paths.
    async fn link_data(&self, definition: &Definition) -> io::Result<()> {
        let Some(artifact) = self.directory(definition) else { return Ok(()) };
        let with_target =
            |it: &str| (PathBuf::from(it), path_of(&self.folder, &definition.name, it));
        let links: Vec<_> = definition.linked_paths().map(with_target).collect();
        blocking(move || links.iter().try_for_each(|(at, to)| writes::link(&artifact, at, to)))
            .await
    }

    /// Checks that `prepare` would succeed, and extracts the artifact in advance.
    pub(crate) async fn check(&self, definition: &Definition) -> Result<(), ProvisionError> {
        self.stage(definition, Purpose::Standby).await?;
        if definition.needs_namespaces() {
            self.check_host_names().await?;
        }
        self.open_sealed_env(definition).await?;
        self.open_secrets(definition).await.map(drop)
    }

    /// Returns the definition with the paths of this node's copy of the artifact.
    pub(crate) fn locate(&self, definition: &Definition) -> Definition {
        match self.directory(definition) {
            Some(directory) => definition.located_at(&directory.to_string_lossy()),
            None => definition.clone(),
        }
    }

    /// Returns the environment variables for the artifact and the secrets.
    pub(crate) fn variables(&self, definition: &Definition) -> Vec<(String, String)> {
        let secrets = lock(&self.secrets);
        let value =
            |name| secrets.get(&definition.name)?.get(name)?.as_variable().map(str::to_owned);
        let values =
            definition.secrets.iter().filter_map(|name| Some((name.to_string(), value(name)?)));
        let path = |name: &SecretName| match definition.image {
            Some(_) => format!("{SECRETS_INSIDE}/{name}"),
            None => {
                self.secrets_directory(&definition.name).join(name.as_str()).display().to_string()
            }
        };
        let files = definition.secret_files.iter().map(|name| (name.file_variable(), path(name)));
        let directory = self.directory(definition);
        let artifact =
            directory.map(|it| ("QUORATE_ARTIFACT".to_owned(), it.display().to_string()));
        values.chain(files).chain(artifact).collect()
    }

    /// Writes the files of `secret_files`, and mounts them if the program is a container. The application's
    /// directory admits only the program's user, so a unit's or container's files can be readable by all.
    pub(crate) fn write_secret_files(&self, definition: &mut Definition) -> io::Result<()> {
        if definition.secret_files.is_empty() {
            return Ok(());
        }
        let directory = self.secrets_directory(&definition.name);
        remove(&directory)?;
        let own = self.folder.join(definition.name.as_str());
        private::create(&own)?;
        // The watchdog admits only the user of a plain process. A missing user is reported later.
        let is_outside = definition.unit.is_some() || definition.backend.is_some();
        let user = definition.user.as_ref().filter(|_| is_outside && geteuid().is_root());
        if let Some(user) = user.and_then(|it| find_user(it).ok()).filter(|it| it.uid != 0) {
            users::admit(&File::open(&own)?, user.uid, user.gid)?;
        }
        create_open_directory(&directory)?;
        // Programs such as PostgreSQL and OpenSSH refuse a key that others could read.
        let mode = if definition.run.is_empty() { 0o444 } else { 0o400 };
        let secrets = lock(&self.secrets).get(&definition.name).cloned().unwrap_or_default();
        for (name, value) in
            secrets.iter().filter(|(name, _)| definition.secret_files.contains(name))
        {
            let mut file = File::create_new(directory.join(name.as_str()))?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.write_all(value.expose())?;
        }
        if definition.image.is_some() {
            definition.mounts.push(format!("{}:{SECRETS_INSIDE}:ro", directory.display()));
        }
        Ok(())
    }

    /// Returns the paths of `secret_files`.
    pub(crate) fn secret_files(&self, definition: &Definition) -> Vec<PathBuf> {
        let directory = self.secrets_directory(&definition.name);
        definition.secret_files.iter().map(|name| directory.join(name.as_str())).collect()
    }

    pub(crate) fn remove_secret_files(&self, app: &Name) {
        if let Err(error) = remove(&self.secrets_directory(app)) {
            tracing::warn!(%app, %error, "cannot delete the files of an application's secrets");
        }
    }

    /// Returns what must not be quoted from the output of the program and its commands.
    pub(crate) fn redactor(&self, app: &Name) -> Redactor {
        if let Some(redactor) = lock(&self.of_stacks).get(app) {
            return redactor.clone();
        }
        let secrets = lock(&self.secrets);
        let sealed_env = lock(&self.sealed_env);
        let values = secrets.get(app).into_iter().flat_map(BTreeMap::values);
        let values = values.chain(sealed_env.get(app).into_iter().flat_map(BTreeMap::values));
        values.map(|value| value.expose().to_vec()).collect()
    }

    /// Checks that this node can give a program a host name.
    pub(crate) async fn check_host_names(&self) -> Result<(), HostNameError> {
        let guard = self.guard.clone();
        let trial = async || {
            spawn_blocking(move || host_name::check(&guard)).await.map_err(io::Error::other)?
        };
        self.has_host_names.get_or_try_init(trial).await.copied()
    }

    fn secrets_directory(&self, app: &Name) -> PathBuf {
        self.folder.join(app.as_str()).join(SECRETS)
    }

    /// Returns where the artifact is extracted.
    pub(crate) fn directory(&self, definition: &Definition) -> Option<PathBuf> {
        let digest = definition.artifact_digest()?;
        Some(self.folder.join(definition.name.as_str()).join(ARTIFACTS).join(digest))
    }

    async fn open_secrets(
        &self,
        definition: &Definition,
    ) -> Result<BTreeMap<SecretName, Value>, ProvisionError> {
        let mut all = BTreeMap::new();
        for name in definition.program_secrets() {
            let value = Secrets::new(&self.node).open(name.as_str()).await?;
            if definition.secrets.contains(name) && value.as_variable().is_none() {
                return Err(SecretError::NotText(name.to_string()).into());
            }
            all.insert(name.clone(), value);
        }
        Ok(all)
    }

    /// Checks that the program's user can pass through the directories above the applications'.
    fn check_reachable(&self, definition: &Definition) -> Result<(), ProvisionError> {
        let has_files = definition.artifact.is_some() || !definition.secret_files.is_empty();
        let name = definition.user.as_ref().filter(|_| has_files && definition.image.is_none());
        // A missing user is reported with its own advice.
        let Some(user) = name.and_then(|it| find_user(it).ok()).filter(|it| it.uid != 0) else {
            return Ok(());
        };
        Ok(private::check_passable(&self.folder, &user)?)
    }

    /// Extracts the artifact unless that has been done, and checks its programs.
    pub(crate) async fn stage(
        &self,
        definition: &Definition,
        purpose: Purpose,
    ) -> Result<(), ProvisionError> {
        self.check_reachable(definition)?;
        if definition.artifact.is_none() {
            return Ok(());
        }
        let directory = self.directory(definition).ok_or(ProvisionError::Missing)?;
        let digest = definition.artifact_digest().unwrap_or_default().to_owned();
        let app = definition.name.clone();
        let this = self.clone();
        let into = directory.clone();
        // The work continues if the caller is cancelled, so that no two extractions overlap.
        let extract = async move {
            let artifacts = Arc::clone(lock(&this.artifacts).entry(app.clone()).or_default());
            let _version = artifacts.versions.get(&digest).lock_owned().await;
            let mut extracted = artifacts.extracted.lock().await;
            let keeps_failing = purpose == Purpose::Start && extracted.note_start();
            let damaged =
                this.damaged.borrow().get(&app).cloned().filter(|_| purpose != Purpose::Deploy);
            let is_usable = extracted.is_recent(&digest)
                && damaged.is_none()
                && !keeps_failing
                && into.exists()
                && extracted.is_intact(&digest, &into, purpose).await;
            if !is_usable {
                extracted.forget(&digest);
                drop(extracted);
                this.extract_in_turn(&artifacts, &app, &digest, &into, purpose).await?;
                extracted = artifacts.extracted.lock().await;
            }
            if let Some((_, damage)) = damaged {
                // The damage may have been in an earlier version.
                extracted.censuses.retain(|it, _| *it == digest);
                this.damaged.send_modify(|all| drop(all.remove(&app)));
                damage.repaired(u64::MAX);
            }
            extracted.note_use(&digest, purpose);
            Ok::<(), ProvisionError>(())
        };
        task::spawn(extract).await.map_err(io::Error::other)??;
        let located = self.locate(definition);
        let jobs = located.job.values().map(|job| &job.run);
        for words in [&located.run, &located.release].into_iter().chain(jobs) {
            let program = Path::new(words.first().map_or("", String::as_str));
            if let Ok(name) = program.strip_prefix(&directory) {
                let failed = |defect| ProvisionError::Program(name.display().to_string(), defect);
                executable::check(program).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Extracts an artifact. It may return while those that have made room for it are being deleted.
    async fn extract_in_turn(
        &self,
        artifacts: &Artifacts,
        app: &Name,
        digest: &str,
        into: &Path,
        purpose: Purpose,
    ) -> Result<(), ProvisionError> {
        let turn = Arc::clone(&artifacts.extraction).lock_owned().await;
        let kept = artifacts.extracted.lock().await.make_room();
        let own = self.folder.join(app.as_str());
        let deletion = if purpose == Purpose::Deploy { Deletion::First } else { Deletion::Later };
        let mut contents = self.extract(app, digest, into, &kept, deletion).await;
        let is_full = |error: &io::Error| matches!(error.kind(), StorageFull | QuotaExceeded);
        if deletion == Deletion::Later
            && matches!(&contents, Err(ProvisionError::Disk(error)) if is_full(error))
        {
            contents = self.extract(app, digest, into, &kept, Deletion::First).await;
        }
        let mut extracted = artifacts.extracted.lock().await;
        task::spawn(async move {
            if let Err(error) = blocking(move || empty_trash(&own)).await {
                tracing::warn!(%error, "cannot delete an old artifact");
            }
            drop(turn);
        });
        extracted.censuses.insert(digest.to_owned(), contents?);
        extracted.add(digest);
        Ok(())
    }

    /// Discards the artifacts that are not `kept`, and then fetches and unpacks one.
    async fn extract(
        &self,
        app: &Name,
        digest: &str,
        into: &Path,
        kept: &[String],
        deletion: Deletion,
    ) -> Result<Contents, ProvisionError> {
        let own = self.folder.join(app.as_str());
        let all = own.join(ARTIFACTS);
        let archive = all.join("download");
        let path = archive.clone();
        let kept = kept.to_vec();
        let mut file = blocking(move || {
            private::create(&own)?;
            create_open_directory(&all)?;
            discard_artifacts(&own, &kept)?;
            if deletion == Deletion::First {
                empty_trash(&own)?;
            }
            File::create_new(path)
        })
        .await?;
        let wanted = Artifact { app: app.clone(), digest: digest.to_owned() };
        let mut reader = self.open_artifact(&wanted).await?;
        while let Some(piece) = reader.next().await? {
            let archive = archive.clone();
            let write = move || {
                promised::check(&archive, piece.len() as u64)?;
                file.write_all(&piece).map(|()| file)
            };
            file = blocking(write).await?;
        }
        let into = into.to_owned();
        let unpack = move || {
            promised::check(&archive, file.metadata()?.len())?;
            create_open_directory(&into)?;
            artifact::unpack(BufReader::new(File::open(&archive)?), &into)?;
            fs::remove_file(archive)?;
            writes::mark_extracted(&into)?;
            Ok((Census::of(&into)?, Arc::new(Checksums::of(&into)?)))
        };
        Ok(blocking(unpack).await?)
    }

    /// Begins to read an artifact. This needs no quorum.
    async fn open_artifact(&self, wanted: &Artifact) -> Result<Reader, ProvisionError> {
        let store = ArtifactStore::new(&self.node);
        let deadline = Instant::now() + KEY_TIMEOUT;
        loop {
            let obstacle = match store.find(wanted, Read::Local).await? {
                Some(stored) => {
                    let identity = self.node.identity();
                    let key = stored.key.as_ref().map(|(name, it)| it.open(name, &identity));
                    match key {
                        Some(None) => ProvisionError::NoArtifactKey,
                        key => return Ok(stored.read(key.flatten())),
                    }
                }
                None => ProvisionError::Missing,
            };
            if Instant::now() >= deadline {
                return Err(obstacle);
            }
            sleep(RETRY / 10).await;
        }
    }
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Creates a directory that the program's user can enter, whatever the node's umask.
fn create_open_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Deletes the files of secrets that a crash has left in the data directory `data`. Call it before the
/// node runs applications.
pub fn remove_leftover_secrets(data: &Path) {
    for app in fs::read_dir(data.join(crate::DIR)).into_iter().flatten().flatten() {
        if app.path().is_dir()
            && let Err(error) = remove(&app.path().join(SECRETS))
        {
            tracing::warn!(%error, "cannot delete the files of an application's secrets");
        }
    }
}
