//! Checks on a standby whether the program could start there, while there is time to fix it.

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::geteuid;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::image::pinned_id;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::program::own_user;
use quorate_core::apps::service::host_of;
use quorate_core::machine::NodeId;
use quorate_platform::{fs, users};
use quorate_programs::backend::errors::UserError;
use quorate_programs::backend::stack::requirements;
use quorate_programs::backend::{self, find_user};
use quorate_programs::environment;
use quorate_programs::executable::{self, Defect};
use quorate_programs::images::Need;
use quorate_programs::libraries::{LIBRARY_PATH, Loadable};
use quorate_programs::probe::Probe;
use quorate_replica_host::databases::{directories, foreign_directories, path_of};
use quorate_units::format_size;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::provision::{Provisions, neighbours};
use crate::registry::Registry;
use crate::standby_files::free_bytes;
use crate::support::check_platform;

/// The interval between inspections, and the timeout of systemd and the container engine.
const INTERVAL: Duration = Duration::from_secs(10);
/// The interval while there is an obstacle, which an operator may be removing.
const FAST_INTERVAL: Duration = Duration::from_secs(2);
/// The interval after a failed pull of an image. Registries limit their rate.
const PULL_INTERVAL: Duration = Duration::from_secs(60);
/// No entry takes less space in a file archive, in bytes.
const MIN_ENTRY_BYTES: u64 = 16;
/// A command's first argument with one of these extensions is taken for a script that it runs.
const SCRIPT_EXTENSIONS: [&str; 9] = ["cjs", "jar", "js", "mjs", "php", "pl", "py", "rb", "sh"];

/// Why the program could not start on this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error(transparent)]
    User(#[from] UserError),
    #[error("only a node that runs as root can start it as the user `{0}`")]
    NeedsRoot(String),
    #[error("the user `{0}` has no access to {1}: `chmod o+rx` it, or set `user = \"root\"`")]
    NoAccess(String, PathBuf),
    #[error(
        "the user `{0}` cannot write to the directory of its database: run `chown {0} {1}`, or set `user = \"root\"`"
    )]
    ReadOnly(String, PathBuf),
    #[error(
        "its own user `{0}` cannot write to {1}: set `user` to that directory's owner, or run `chown -R {0} {1}`"
    )]
    ForeignFiles(String, PathBuf),
    #[error("`{0}` is missing: install it")]
    NoScript(String),
    #[error("`{0}` is missing or not executable: install it")]
    NoProgram(String),
    #[error("`{0}` needs `{1}`, which is not in its `PATH`: install it, or set `env.PATH`")]
    NoInterpreter(String, String),
    #[error("`{0}` {1}")]
    Defective(String, Defect),
    /// The program, and the loader's message.
    #[error("`{0}` cannot be loaded ({1}): install the library")]
    NoLibrary(String, String),
    #[error("its files need about {}, which is more than their disk has free", format_size(*.0))]
    NoSpace(u64),
    #[error("it has more files than their disk has free inodes")]
    NoInodes,
    #[error("{0} belongs to another user: `chown -R` it to the node's")]
    ForeignDirectory(PathBuf),
    #[error("{0} does not have the primary's snapshots: mount the same directory on all nodes")]
    SnapshotsNotShared(PathBuf),
}

/// Permission bits, as others have them in a file's mode.
const WRITE: u32 = 0o2;
const EXECUTE: u32 = 0o1;

/// Returns whether `path` exists, and `user` certainly lacks a permission for it.
fn is_denied(user: &users::Account, path: &Path, permission: u32) -> bool {
    let Ok(found) = fs::metadata(path) else { return false };
    let groups = users::groups_of(&user.name, user.gid).unwrap_or_default();
    let may_be_in_group = groups.contains(&found.gid()) || fs::group_rights(path).is_some();
    let bits = if may_be_in_group { permission << 3 | permission } else { permission };
    found.uid() != user.uid && found.mode() & bits == 0
}

/// One application on this node.
#[derive(Clone, Debug)]
pub(crate) struct Inspector {
    pub(crate) definition: Definition,
    /// The directory of all applications.
    pub(crate) folder: PathBuf,
    pub(crate) me: NodeId,
    pub(crate) provisions: Provisions,
}

impl Inspector {
    /// Reports each result to the agent, until it is dropped.
    pub(crate) async fn repeat(self, agent: mpsc::Sender<Command>) {
        let mut pull_at = Instant::now();
        let mut pull_failure = None;
        // The node's ID is part of its images' tags.
        let mut with_node = self.definition.clone();
        with_node.env.insert("QUORATE_NODE".to_owned(), self.me.to_string());
        loop {
            // `PATH` may come from `env_file`. If that cannot be read, the next check reports it.
            let unsealed = self.provisions.unseal(&self.definition).await.ok();
            let definition = self.provisions.locate(unsealed.as_ref().unwrap_or(&self.definition));
            let this = Inspector { definition, ..self.clone() };
            let snapshots = self.snapshot_folder().await;
            let mut obstacles = match self.provisions.check(&self.definition).await {
                Ok(()) => this.local_obstacles(snapshots).await,
                Err(error) => vec![error.to_string()],
            };
            let late = |_| Err("systemd or the container engine does not answer".to_owned());
            let external = async {
                self.provisions
                    .inspect_stack(&self.definition)
                    .await
                    .map_err(|it| it.to_string())?;
                self.check_project().await?;
                backend::inspect(&with_node).await.map_err(|it| it.to_string())
            };
            let external = timeout(INTERVAL, external).await;
            obstacles.extend(external.unwrap_or_else(late).err());
            obstacles.extend(self.taken_port().await);
            obstacles.extend(pull_failure.clone().filter(|_| !obstacles.is_empty()));
            let pause = if obstacles.is_empty() { INTERVAL } else { FAST_INTERVAL };
            let app = self.definition.name.clone();
            if agent.send(Command::Inspected { app, obstacles }).await.is_err() {
                return;
            }
            if pull_at <= Instant::now() {
                pull_failure = None;
                let mut pause = INTERVAL;
                for image in self.definition.images() {
                    if let Err(error) = self.provisions.images.provide(image, Need::Defined).await {
                        pull_failure = Some(error.to_string());
                        pause = if pinned_id(image).is_none() { PULL_INTERVAL } else { pause };
                    }
                }
                pull_at = Instant::now() + pause;
            }
            sleep(pause).await;
        }
    }

    async fn local_obstacles(self, snapshots: Option<PathBuf>) -> Vec<String> {
        let this = self.clone();
        let inspect = move || (this.obstacles(snapshots.as_deref()), this.loadable_program());
        let (mut obstacles, program) = match spawn_blocking(inspect).await {
            Ok(found) => found,
            Err(error) => return vec![error.to_string()],
        };
        if let Some(program) = program {
            obstacles.extend(self.check_libraries(program).await.err().map(|it| it.to_string()));
        }
        obstacles
    }

    fn own_commands(&self) -> impl Iterator<Item = &Vec<String>> {
        let Definition { run, release, job, image, unit, stack, .. } = &self.definition;
        // A container or a unit has its own files, directory and `PATH`.
        let is_on_host = image.is_none() && unit.is_none() && stack.is_none();
        let all = [run, release].into_iter().chain(job.values().map(|job| &job.run));
        all.filter(move |_| is_on_host)
    }

    /// Checks that the programs and scripts of `run`, `release` and jobs exist, and can write their data.
    pub(crate) fn check_own_commands(&self) -> Result<(), Obstacle> {
        self.own_commands().try_for_each(|words| self.check_command(words))?;
        self.check_data_directories()
    }

    fn obstacles(&self, snapshots: Option<&Path>) -> Vec<String> {
        let definition = &self.definition;
        let hooks = definition.hooks.iter().map(|it| &it.after_move);
        let backend = definition.backend.iter().flat_map(|it| [&it.start, &it.stop, &it.status]);
        let checks = definition.health.values().map(|it| &it.run);
        let checks = checks.filter(|_| definition.image.is_none());
        let commands = self.own_commands().chain(hooks).chain(backend).chain(checks);
        let results = [
            self.check_user(),
            self.check_space(),
            self.check_inodes(),
            self.check_owners(),
            self.check_data_directories(),
            definition.dir.as_ref().map_or(Ok(()), |dir| self.check_access(Path::new(dir))),
            snapshots.map_or(Ok(()), check_shared),
        ];
        let results = results.into_iter().chain(commands.map(|it| self.check_command(it)));
        let mut obstacles = Vec::from_iter(check_platform(definition).err());
        obstacles.extend(results.filter_map(Result::err).map(|it| it.to_string()));
        let zones = definition.job.values().map(crate::jobs::check_zone);
        obstacles.extend(zones.filter_map(Result::err).map(|error| error.to_string()));
        obstacles.extend(self.missing_paths());
        obstacles.extend(self.read_only_paths());
        obstacles.extend(self.missing_interfaces());
        obstacles.dedup();
        obstacles
    }

    /// Returns whether a takeover creates `path`.
    fn is_replicated(&self, path: &Path) -> bool {
        let resolve = |it: &String| path_of(&self.folder, &self.definition.name, it);
        let volumes = self.definition.volume.values().map(|it| &it.path);
        self.definition.files.iter().chain(volumes).any(|it| path.starts_with(resolve(it)))
    }

    fn check_user(&self) -> Result<(), Obstacle> {
        // A container has its own users.
        let user = self.definition.user.as_ref().filter(|_| self.definition.image.is_none());
        let Some(name) = user else { return Ok(()) };
        if find_user(name)?.uid != geteuid().as_raw() && !geteuid().is_root() {
            return Err(Obstacle::NeedsRoot(name.clone()));
        }
        Ok(())
    }

    /// Resolves a path as the program would.
    fn locate(&self, path: &str) -> PathBuf {
        Path::new(self.definition.dir.as_deref().unwrap_or("/")).join(path)
    }

    fn check_command(&self, words: &[String]) -> Result<(), Obstacle> {
        let Some((program, arguments)) = words.split_first() else { return Ok(()) };
        // Its path is known only at the start.
        if !program.contains("${") {
            self.check_program(program)?;
        }
        // Without `dir`, a relative path depends on the backend.
        let is_script = |it: &&String| {
            !it.contains(['$', ' '])
                && (it.starts_with('/') || self.definition.dir.is_some())
                && it.rsplit_once('.').is_some_and(|(_, end)| SCRIPT_EXTENSIONS.contains(&end))
        };
        let is_missing = |it: &&String| {
            let path = self.locate(it);
            let is_absent = fs::metadata(&path).is_err_and(|it| it.kind() == ErrorKind::NotFound);
            is_absent && !self.is_replicated(&path)
        };
        let first = arguments.iter().find(|it| !it.starts_with('-'));
        match first.filter(is_script).filter(is_missing) {
            Some(script) => Err(Obstacle::NoScript(script.clone())),
            None => Ok(()),
        }
    }

    /// Returns the paths at which `program` is looked for.
    fn candidates(&self, program: &str) -> Vec<PathBuf> {
        let search =
            self.definition.env.get("PATH").cloned().or_else(|| environment::passed("PATH"));
        let search = search.map(OsString::from).or_else(|| env::var_os("PATH"));
        let search = search.unwrap_or_else(|| "/bin:/usr/bin".into());
        match program.contains('/') {
            true => vec![self.locate(program)],
            false => env::split_paths(&search).map(|it| it.join(program)).collect(),
        }
    }

    /// Returns the program's user, unless that is root or belongs to a container.
    fn unprivileged_user(&self) -> Option<users::Account> {
        let name = self.definition.user.as_ref().filter(|_| self.definition.image.is_none())?;
        find_user(name).ok().filter(|user| user.uid != 0)
    }

    fn check_data_directories(&self) -> Result<(), Obstacle> {
        let Some(user) = self.unprivileged_user() else { return Ok(()) };

        // The start takes over only root's directories.
        let is_foreign = |path: &PathBuf| {
            fs::metadata(path).is_ok_and(|it| it.uid() != 0) && is_denied(&user, path, WRITE)
        };
        let files = self.definition.files.iter();
        let mut files = files.map(|it| path_of(&self.folder, &self.definition.name, it));
        if let Some(directory) =
            files.find(is_foreign).filter(|_| own_user::IDS.contains(&user.uid))
        {
            return Err(Obstacle::ForeignFiles(user.name, directory));
        }

        // SQLite creates the WAL beside the database.
        let mut foreign = foreign_directories(&self.folder, &self.definition).into_iter();
        let closed = foreign.find(|it| !self.is_replicated(it) && is_denied(&user, it, WRITE));
        closed.map_or(Ok(()), |directory| Err(Obstacle::ReadOnly(user.name, directory)))
    }

    /// Checks that the program's user may run or enter `path`.
    fn check_access(&self, path: &Path) -> Result<(), Obstacle> {
        // The application's own directory admits the user only at the start.
        let user = self.unprivileged_user().filter(|_| !path.starts_with(&self.folder));
        let Some(user) = user else { return Ok(()) };

        let is_closed = |path: &&Path| is_denied(&user, path, EXECUTE);
        // An application's own user is let through the directories on the way.
        let is_own = own_user::IDS.contains(&user.uid);
        let checked = if is_own { usize::from(!path.is_dir()) } else { usize::MAX };
        path.ancestors()
            .take(checked)
            .filter(is_closed)
            .last()
            .map_or(Ok(()), |closed| Err(Obstacle::NoAccess(user.name, closed.to_owned())))
    }

    fn lacks_interpreter(&self, name: &str) -> bool {
        let Definition { env, secrets, .. } = &self.definition;
        // Such a `PATH` is known only at the start.
        let is_unknown = env.get("PATH").is_some_and(|it| it.contains("${"))
            || secrets.iter().any(|it| it.as_str() == "PATH");
        let is_usable = |it: &PathBuf| {
            self.is_replicated(it) || (is_program(it) && self.check_access(it).is_ok())
        };
        // A relative entry of `PATH` begins in the working directory.
        let mut candidates = self.candidates(name).into_iter().map(|it| self.locate(".").join(it));
        !is_unknown && !candidates.any(|it| is_usable(&it))
    }

    fn check_program(&self, program: &str) -> Result<(), Obstacle> {
        let candidates = self.candidates(program);
        if candidates.iter().any(|it| self.is_replicated(it)) {
            return Ok(());
        }
        // The search of `PATH` skips the programs that the user may not run.
        let programs = candidates.iter().filter(|it| is_program(it));
        let found = programs.min_by_key(|path| self.check_access(path).is_err());
        found.map_or(Ok(()), |path| self.check_access(path))?;
        if let Some(name) = found.and_then(|it| executable::searched_interpreter(it))
            && self.lacks_interpreter(&name)
        {
            return Err(Obstacle::NoInterpreter(
                program.to_owned(),
                name.escape_debug().to_string(),
            ));
        }
        match found.map(|it| executable::check(it)) {
            None => Err(Obstacle::NoProgram(program.to_owned())),
            // A shell runs a script without `#!`, and the kernel may emulate another processor.
            Some(Ok(()) | Err(Defect::NotAProgram | Defect::Unreadable(_))) => Ok(()),
            Some(Err(Defect::OtherPlatform(_))) if executable::has_emulator() => Ok(()),
            Some(Err(defect)) => Err(Obstacle::Defective(program.to_owned(), defect)),
        }
    }

    /// Returns the program, unless its libraries are known only once it starts.
    fn loadable_program(&self) -> Option<Loadable> {
        let definition = &self.definition;
        let name = definition.run.first().filter(|_| definition.image.is_none())?;
        let of_node = || environment::passed(LIBRARY_PATH);
        let search = definition.env.get(LIBRARY_PATH).cloned().or_else(of_node).unwrap_or_default();
        let is_unknown = search.contains('$')
            || env::split_paths(&search).any(|it| self.is_replicated(&it) && it.is_absolute());
        // The other checks report a missing program or user.
        let path = self.candidates(name).into_iter().find(|it| is_program(it))?;
        let user = definition.user.as_deref().map(find_user).transpose().ok()?;
        let user = user.map(|it| (it.uid, it.gid));
        // The loader has no passage through private directories, so it may miss what the program finds.
        let is_private = |it: &Path| fs::metadata(it).is_ok_and(|it| it.mode() & 0o001 == 0);
        let places: Vec<PathBuf> =
            env::split_paths(&search).chain(fs::canonicalize(&path).ok()).collect();
        let is_hidden = user.is_some_and(|(uid, _)| own_user::IDS.contains(&uid))
            && places.iter().any(|it| it.ancestors().any(is_private));
        let is_known = !is_unknown && !is_hidden && !self.is_replicated(&path);
        is_known.then(|| Loadable { path, directory: self.locate("."), search, user })
    }

    async fn check_libraries(&self, program: Loadable) -> Result<(), Obstacle> {
        let name = self.definition.run.first().map_or("", String::as_str);
        let missing = self.provisions.libraries.missing(program);
        let missing =
            missing.await.inspect_err(|error| debug!(%error, name, "cannot list the libraries"));
        missing.ok().flatten().map_or(Ok(()), |why| Err(Obstacle::NoLibrary(name.to_owned(), why)))
    }

    fn missing_paths(&self) -> impl Iterator<Item = String> {
        let definition = &self.definition;
        let directory = definition.dir.as_deref().filter(|_| definition.image.is_none());
        let sources = definition.mounts.iter().filter_map(|it| it.split(':').next());
        let passphrase = definition.snapshots.as_ref().and_then(|it| it.passphrase_file.as_deref());
        let paths = directory.into_iter().chain(sources).chain(passphrase).map(Path::new);
        let holds_files =
            |path: &Path| definition.files.iter().any(|it| Path::new(it).starts_with(path));
        paths
            .filter(move |it| {
                it.is_absolute() && !it.exists() && !self.is_replicated(it) && !holds_files(it)
            })
            .map(|it| format!("{} does not exist: create it", it.display()))
    }

    fn read_only_paths(&self) -> impl Iterator<Item = String> {
        let paths = self.definition.files.iter();
        let paths = paths.map(|it| path_of(&self.folder, &self.definition.name, it));
        let is_read_only = |path: &PathBuf| {
            let disk = path.ancestors().find_map(|it| statvfs(it).ok());
            disk.is_some_and(|it| it.flags().contains(FsFlags::ST_RDONLY))
        };
        paths.filter(is_read_only).map(|it| format!("{} is mounted read-only", it.display()))
    }

    fn missing_interfaces(&self) -> impl Iterator<Item = String> {
        let names = self.definition.address.iter().map(|it| it.interface.as_str());
        names
            .filter(|name| nix::net::if_::if_nametoindex(*name).is_err())
            .map(|name| format!("there is no network interface `{name}` for its `address`"))
    }

    /// A node that has never run the program must extract the whole archive.
    fn check_space(&self) -> Result<(), Obstacle> {
        let config = directories(&self.folder, self.me, &self.definition);
        let Some(config) = config.filter(|it| !it.has_files()) else { return Ok(()) };
        let needed = quorate_files::used_bytes(&config.archive);
        // The archive does not cheaply reveal which directory needs the space.
        match config.directories.iter().filter_map(|(_, path)| free_bytes(path)).max() {
            Some(free) if free < needed => Err(Obstacle::NoSpace(needed.next_multiple_of(1 << 20))),
            _ => Ok(()),
        }
    }

    fn check_inodes(&self) -> Result<(), Obstacle> {
        let config = directories(&self.folder, self.me, &self.definition);
        let Some(config) = config.filter(|it| !it.has_files()) else { return Ok(()) };
        let free = config.directories.iter().map(|(_, path)| free_inodes(path)).max();
        let at_most = quorate_files::used_bytes(&config.archive) / MIN_ENTRY_BYTES;
        let Some(free) = free.filter(|it| *it < at_most) else { return Ok(()) };
        match quorate_files::count_entries(&config.archive) {
            Some(needed) if free < needed => Err(Obstacle::NoInodes),
            _ => Ok(()),
        }
    }

    fn check_owners(&self) -> Result<(), Obstacle> {
        let config = directories(&self.folder, self.me, &self.definition);
        config
            .and_then(|it| it.find_foreign_directory())
            .map_or(Ok(()), |path| Err(Obstacle::ForeignDirectory(path)))
    }

    /// Checks what only a standby can of a stack: the primary has its ports, and whatever paths it mounts.
    async fn check_project(&self) -> Result<(), String> {
        let Some(stack) = &self.definition.stack else { return Ok(()) };
        let project = self.provisions.open_project(stack).await.map_err(|it| it.to_string())?;
        requirements::check_paths(&project)
            .and(requirements::check_data(stack))
            .map_err(|it| it.to_string())?;
        if self.is_alone().await == Some(true) {
            requirements::check_ports(&project).map_err(|it| it.to_string())?;
        }
        neighbours::check(&self.provisions, &self.definition, &project)
            .await
            .map_err(|it| it.to_string())
    }

    /// Returns whether no other node, which may be the primary, is on this machine.
    async fn is_alone(&self) -> Option<bool> {
        let node = &self.provisions.node;
        let own = host_of(node.address()?);
        let is_on_this_machine = |address: &str| {
            let host = host_of(address);
            host == own || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
        };
        let contacts = node.contacts().await.ok()?;
        Some(!contacts.iter().any(|it| it.node != self.me && is_on_this_machine(&it.address)))
    }

    /// Reports another process on the program's HTTP port, unless that may be the primary's.
    async fn taken_port(&self) -> Option<String> {
        let node = &self.provisions.node;
        // A unit's socket may be open without its program.
        let port =
            self.definition.forwarded_port(None).filter(|_| !self.definition.run.is_empty())?;
        self.is_alone().await.filter(|it| *it)?;
        let probe = Probe::of_app(&self.definition, node.address());
        timeout(FAST_INTERVAL, probe.connect_tcp(port)).await.ok()?.ok()?;
        Some(format!("another process is listening on its port {port}: stop that"))
    }

    /// Returns the folder that has the application's snapshots, if the primary reports some there.
    async fn snapshot_folder(&self) -> Option<PathBuf> {
        let name = &self.definition.name;
        let to = Some(&self.definition.snapshots.as_ref()?.to).filter(|it| it.starts_with('/'))?;
        // If the registry is unavailable, the result of this check could not be published anyway.
        let view = Registry::new(self.provisions.node.cluster()).heard().await.ok()?;
        let mut reports = self.definition.database.keys().flat_map(|it| view.copies(name, it));
        let is_taken = reports.any(|(_, report)| report.snapshot_ms.is_some());
        is_taken.then(|| Path::new(to).join(name.as_str()))
    }
}

fn check_shared(snapshots: &Path) -> Result<(), Obstacle> {
    match fs::metadata(snapshots) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(Obstacle::SnapshotsNotShared(snapshots.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Returns the free inodes of the disk on which `path` is, or would be created.
fn free_inodes(path: &Path) -> u64 {
    // Some file systems allocate inodes on demand, and report none.
    let disk = path.ancestors().find_map(|it| statvfs(it).ok()).filter(|it| it.files() > 0);
    #[allow(clippy::useless_conversion, reason = "the types differ between platforms")]
    disk.map_or(u64::MAX, |it| it.files_available().into())
}

fn is_program(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
}
