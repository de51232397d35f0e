//! Runs a systemd unit through `systemctl`.
//!
//! The unit's environment is in a file that a drop-in refers to. Both are under `/run`, so a reboot
//! removes them, and the unit file itself is never modified.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::secrets::SecretName;
use quorate_platform::users;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::errors::UnitError;
use super::journal::Journal;
use super::{BackendError, ExternalWorkload, Variables, find_user, unit_gate, wrapper};
use crate::private;

/// Directory of the environment files.
const VARIABLES: &str = "/run/quorate";
/// systemd's directory for runtime drop-ins, which last until the next reboot.
pub(super) const UNITS: &str = "/run/systemd/system";
/// The first version of systemd that has `LoadCredential=`.
const CREDENTIALS_SINCE: u32 = 247;
/// Interval between checks that the unit's main process exists. A check is cheap.
const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between queries to systemd. Each query spawns a process.
const SYSTEMD_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The unit properties that are queried.
const PROPERTIES: &str = "--property=LoadState,UnitFileState,TriggeredBy,WantedBy,RequiredBy,UpheldBy,BoundBy,ActiveState,MainPID,ExecMainCode,ExecMainStatus";

pub(super) struct Unit<'a> {
    name: &'a str,
    definition: &'a Definition,
    output: Option<Journal>,
}

impl<'a> Unit<'a> {
    pub(super) fn new(name: &'a str, definition: &'a Definition) -> Unit<'a> {
        Unit { name, definition, output: None }
    }

    async fn properties(&self) -> Result<BTreeMap<String, String>, UnitError> {
        let output = systemctl(&["show", PROPERTIES, "--", self.name]).await?;
        let pair =
            |line: &str| line.split_once('=').map(|(name, of)| (name.to_owned(), of.to_owned()));
        Ok(output.lines().filter_map(pair).collect())
    }

    /// Fails if the unit is missing, or if something else would start it.
    pub(super) async fn inspect(&self) -> Result<(), UnitError> {
        let found = self.properties().await?;
        let is = |name: &str| found.get(name).map_or("", String::as_str);
        let name = self.name;
        if is("LoadState") == "not-found" {
            return Err(UnitError::Missing(name.to_owned()));
        }
        check_no_other_starter(name, &found)
    }

    /// Fails if the unit must not be started, or its `user` is missing.
    pub(super) async fn check(&self) -> Result<(), UnitError> {
        self.inspect().await?;
        // systemd would only report the exit code 217.
        Ok(self.definition.user.iter().try_for_each(|user| find_user(user).map(drop))?)
    }

    pub(super) fn drop_in(&self) -> PathBuf {
        Path::new(UNITS).join(format!("{}.d/quorate.conf", self.name))
    }

    fn variables(&self) -> PathBuf {
        Path::new(VARIABLES).join(format!("{}.env", self.name))
    }

    /// Returns a file of `secret_files`, if there is one and the unit chooses its own user.
    fn secret_file(&self) -> Option<&Path> {
        let name =
            self.definition.secret_files.first().filter(|_| self.definition.user.is_none())?;
        self.definition.env.get(&name.file_variable()).map(Path::new)
    }

    pub(super) async fn property(&self, name: &str) -> Result<String, UnitError> {
        let value = systemctl(&["show", "--value", "--property", name, "--", self.name]).await?;
        Ok(value.trim().to_owned())
    }

    /// Lets the user in the unit's file reach its secrets, as the node does for a `user`.
    async fn admit_user(&self) -> Result<(), UnitError> {
        let Some(own) = self.secret_file().and_then(|it| it.ancestors().nth(2)) else {
            return Ok(());
        };
        let name = self.property("User").await?;
        if ["", "root", "0"].contains(&name.as_str()) {
            return Ok(());
        }
        let user = find_user(&name)?;
        private::check_passable(own.parent().unwrap_or(own), &user)?;
        let admitted = fs::File::open(own).and_then(|it| users::admit(&it, user.uid, user.gid));
        admitted.map_err(|error| UnitError::Admit(name, error))
    }

    /// Returns whether systemd must copy the secrets' files, for a user that does not exist yet.
    pub(super) async fn needs_credentials(&self) -> Result<bool, UnitError> {
        if self.secret_file().is_none() || self.property("DynamicUser").await? != "yes" {
            return Ok(false);
        }
        let version = systemctl(&["show", "--property=Version", "--value"]).await?;
        let major = version.split(|it: char| !it.is_ascii_digit()).find_map(|it| it.parse().ok());
        if major.is_some_and(|major: u32| major < CREDENTIALS_SINCE) {
            return Err(UnitError::NoCredentials(CREDENTIALS_SINCE));
        }
        Ok(true)
    }

    /// Installs the drop-in, and returns the variables for the environment file that it loads.
    pub(super) async fn configure(&self) -> Result<Variables, UnitError> {
        let mut drop_in = format!(
            "[Service]\nEnvironmentFile=-{}\n{}",
            self.variables().display(),
            settings(self.definition)
        );
        let path = self.drop_in();
        let mut env = self.definition.env.clone();
        let needs_credentials = self.needs_credentials().await?;
        if needs_credentials {
            drop_in += &load_credentials(self.name, &self.definition.secret_files, &mut env);
        }
        let is_wrapped = self.definition.needs_commit_gate() || self.definition.hostname.is_some();
        let wrapper = is_wrapped.then(wrapper::binary).transpose()?;
        if let Some(binary) = &wrapper {
            let unit = systemctl(&["cat", "--", self.name]).await?;
            drop_in += &unit_gate::wrap(&unit, &path.to_string_lossy(), binary)?;
        }
        if !fs::read_to_string(&path).is_ok_and(|known| known == drop_in) {
            let folder = path.parent().unwrap_or(&path);
            let written = fs::create_dir_all(folder).and_then(|()| fs::write(&path, &drop_in));
            written.map_err(|error| UnitError::NeedsRoot(folder.to_owned(), error))?;
            systemctl(&["daemon-reload"]).await?;
        }
        // An earlier drop-in may have set another user until now.
        if !needs_credentials {
            self.admit_user().await?;
        }
        let Some(binary) = &wrapper else { return Ok(env) };
        let directives = format!("--property={}", unit_gate::DIRECTIVES.join(","));
        unit_gate::check(&systemctl(&["show", &directives, "--", self.name]).await?, binary)?;
        Ok(env)
    }

    fn write_variables(&self, env: &Variables) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(VARIABLES)?;
        let mut options = fs::File::options();
        options.create(true).truncate(true).write(true).mode(0o600);
        io::Write::write_all(&mut options.open(self.variables())?, quoted(env).as_bytes())
    }

    /// Forwards the remaining output, and removes the environment file.
    async fn finish(&mut self) {
        if let Some(output) = self.output.take() {
            output.finish().await;
        }
        let _ = fs::remove_file(self.variables());
    }
}

impl ExternalWorkload for Unit<'_> {
    async fn start(&mut self, begins: impl Fn() -> io::Result<()>) -> Result<(), BackendError> {
        self.check().await?;
        let name = self.name;
        begins()?;
        let env = self.configure().await?;
        self.write_variables(&env)
            .map_err(|error| UnitError::NeedsRoot(VARIABLES.into(), error))?;
        self.output = Some(Journal::follow(name));
        // Quorate limits restarts itself, so reset systemd's start limit. This may fail before the
        // first start.
        let _ = systemctl(&["reset-failed", "--", name]).await;
        // Use `restart`: if the unit is already running, it was started without a lease.
        let started = systemctl(&["restart", "--", name]).await.map(drop);
        if started.is_err() {
            self.finish().await;
        }
        Ok(started?)
    }

    async fn ended(&mut self) -> u8 {
        loop {
            let Ok(found) = self.properties().await else {
                sleep(SYSTEMD_POLL_INTERVAL).await;
                continue;
            };
            let is = |name: &str| found.get(name).map_or("", String::as_str);
            if ["inactive", "failed"].contains(&is("ActiveState")) {
                let status = is("ExecMainStatus").parse::<u8>().unwrap_or(1);
                // Follow the shell's convention: the exit status, or 128 plus the signal number.
                let code =
                    if is("ExecMainCode") == "1" { status } else { 128_u8.saturating_add(status) };
                self.finish().await;
                return code;
            }
            let process = Path::new("/proc").join(is("MainPID"));
            // Some units have no main process, and others have none for a moment.
            let has_process = is("MainPID") != "0";
            let until = Instant::now()
                + if has_process { SYSTEMD_POLL_INTERVAL } else { 5 * PROCESS_POLL_INTERVAL };
            while Instant::now() < until && (process.exists() || !has_process) {
                sleep(PROCESS_POLL_INTERVAL).await;
            }
        }
    }

    async fn stop(&mut self) -> Result<(), BackendError> {
        systemctl(&["stop", "--", self.name]).await?;
        self.finish().await;
        Ok(())
    }

    async fn kill(&mut self) {
        loop {
            // Request the stop first, or systemd would restart a killed unit that has `Restart=`.
            let _ = systemctl(&["stop", "--no-block", "--", self.name]).await;
            let _ = systemctl(&["kill", "--signal=KILL", "--", self.name]).await;
            let state =
                self.properties().await.ok().and_then(|mut found| found.remove("ActiveState"));
            if state.is_some_and(|state| ["inactive", "failed"].contains(&&state[..])) {
                return self.finish().await;
            }
            sleep(PROCESS_POLL_INTERVAL / 5).await;
        }
    }
}

/// Returns the lines of the drop-in that override the unit's own settings.
pub(super) fn settings(definition: &Definition) -> String {
    let Definition { user, stop_signal, limits, .. } = definition;
    let lines = [
        user.as_ref().map(|user| format!("User={user}\n")),
        stop_signal.map(|signal| format!("KillSignal={signal}\n")),
        (!definition.database.is_empty())
            .then(|| format!("TimeoutStopSec={}ms\n", super::stop_limit(definition).0)),
        limits.memory.map(|memory| format!("MemoryMax={}\nMemorySwapMax=0\n", memory.bytes())),
        limits.cpu.map(|cpu| format!("CPUQuota={cpu}\n")),
    ];
    lines.into_iter().flatten().collect()
}

/// Returns the lines with which systemd copies the files of `secrets` for the unit's user, and points the
/// variables in `env` to those copies.
pub(super) fn load_credentials(unit: &str, secrets: &[SecretName], env: &mut Variables) -> String {
    let mut lines = String::new();
    for name in secrets {
        if let Some(path) =
            env.insert(name.file_variable(), format!("/run/credentials/{unit}/{name}"))
        {
            lines += &format!("LoadCredential={name}:{}\n", path.replace('%', "%%"));
        }
    }
    lines
}

/// Refuses a unit with these properties if systemd would start it without a lease. Static and generated units are never
/// `enabled`: only their reverse dependencies show that they start at boot.
fn check_no_other_starter(name: &str, found: &BTreeMap<String, String>) -> Result<(), UnitError> {
    let is = |property: &str| found.get(property).map_or("", String::as_str);
    if ["enabled", "enabled-runtime"].contains(&is("UnitFileState")) {
        return Err(UnitError::Enabled(name.to_owned()));
    }
    if let Some(other) = is("TriggeredBy").split_whitespace().next() {
        return Err(UnitError::Triggered { other: other.to_owned(), name: name.to_owned() });
    }
    for property in ["WantedBy", "RequiredBy", "UpheldBy", "BoundBy"] {
        if let Some(other) = is(property).split_whitespace().next() {
            let name = name.to_owned();
            return Err(UnitError::Dependency { other: other.to_owned(), name, property });
        }
    }
    Ok(())
}

/// Runs `systemctl` and returns its stdout. On failure, the error contains the first line of its
/// stderr.
pub(super) async fn systemctl(args: &[&str]) -> Result<String, UnitError> {
    let mut command = Command::new("systemctl");
    command
        .arg("--no-ask-password")
        .args(args)
        .stdin(Stdio::null())
        .process_group(0)
        .kill_on_drop(true);
    let done = command.output().await.map_err(UnitError::NoSystemd)?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&done.stderr);
    let line = stderr.lines().next().unwrap_or("it failed");
    Err(UnitError::Systemctl(args.join(" "), line.to_owned()))
}

/// Formats variables as a systemd environment file (`EnvironmentFile=` in `systemd.exec(5)`).
fn quoted(env: &Variables) -> String {
    let mut text = String::new();
    for (name, value) in env {
        text += name;
        text += "=\"";
        for char in value.chars() {
            if ['"', '\\', '`', '$'].contains(&char) {
                text.push('\\');
            }
            text.push(char);
        }
        text += "\"\n";
    }
    text
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_unit_that_starts_automatically_is_refused() {
        let check = |state: &str, property: &str, value: &str| {
            let found = [("UnitFileState", state), (property, value)];
            let found = found.map(|(name, value)| (name.to_owned(), value.to_owned()));
            check_no_other_starter("shop.service", &found.into()).map_err(|it| it.to_string())
        };
        assert_eq!(check("disabled", "WantedBy", ""), Ok(()));
        assert_eq!(check("static", "WantedBy", ""), Ok(()));
        assert!(check("enabled", "WantedBy", "a.target").unwrap_err().contains("disable shop"));
        for (state, property, other) in [
            ("static", "WantedBy", "multi-user.target"),
            ("generated", "WantedBy", "default.target"),
            ("disabled", "RequiredBy", "web.service"),
            ("disabled", "TriggeredBy", "shop.socket"),
        ] {
            assert!(check(state, property, other).unwrap_err().contains(other));
        }
    }

    #[test]
    fn variables_are_quoted() {
        let env = BTreeMap::from([("A".to_owned(), "a \"b\" $c\\\nd".to_owned())]);
        assert_eq!(quoted(&env), "A=\"a \\\"b\\\" \\$c\\\\\nd\"\n");
    }
}
