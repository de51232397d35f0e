//! A unit of systemd, by `systemctl`; what it says comes from `journalctl`.
//!
//! Its variables are in a file that a drop-in names. Both are below `/run`, so they are gone after a restart of the
//! machine, and the unit's own file is never touched.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::apps::definition::Definition;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::Outside;

/// Where variables are.
const VARIABLES: &str = "/run/quorate";
/// Where systemd looks for what is added to units until the machine restarts.
const UNITS: &str = "/run/systemd/system";
/// A process is looked at this often, which costs next to nothing,
const LOOK: Duration = Duration::from_millis(100);
/// and systemd is asked this often, which costs a process.
const ASK: Duration = Duration::from_secs(5);
/// So long the journal has for the last words of a unit that has ended.
const LAST_WORDS: Duration = Duration::from_millis(300);
/// What is asked of a unit.
const ASKED: &str = "--property=LoadState,UnitFileState,TriggeredBy,WantedBy,RequiredBy,UpheldBy,BoundBy,ActiveState,MainPID,ExecMainCode,ExecMainStatus";

pub(super) struct Unit<'a> {
    name: &'a str,
    env: &'a BTreeMap<String, String>,
    output: Option<Child>,
}

impl<'a> Unit<'a> {
    pub(super) fn new(name: &'a str, definition: &'a Definition) -> Unit<'a> {
        Unit { name, env: &definition.env, output: None }
    }

    async fn look(&self) -> Result<BTreeMap<String, String>, String> {
        let said = systemctl(&["show", ASKED, "--", self.name]).await?;
        let pair =
            |line: &str| line.split_once('=').map(|(name, of)| (name.to_owned(), of.to_owned()));
        Ok(said.lines().filter_map(pair).collect())
    }

    fn variables(&self) -> PathBuf {
        Path::new(VARIABLES).join(format!("{}.env", self.name))
    }

    /// Has the unit find its variables.
    async fn prepare(&self) -> Result<(), String> {
        let (file, folder) = (self.variables(), Path::new(UNITS).join(format!("{}.d", self.name)));
        let drop_in = format!("[Service]\nEnvironmentFile=-{}\n", file.display());
        let place = folder.join("quorate.conf");
        let known = fs::read_to_string(&place).is_ok_and(|known| known == drop_in);
        let write = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(VARIABLES)?;
            let mut options = fs::File::options();
            let mut file =
                options.create(true).truncate(true).write(true).mode(0o600).open(&file)?;
            io::Write::write_all(&mut file, quoted(self.env).as_bytes())?;
            if !known {
                fs::create_dir_all(&folder)?;
                fs::write(&place, &drop_in)?;
            }
            Ok::<(), io::Error>(())
        };
        write().map_err(|error| {
            format!(
                "only root runs units of systemd, so the node has to be root's: {}: {error}",
                folder.display()
            )
        })?;
        if !known {
            systemctl(&["daemon-reload"]).await?;
        }
        Ok(())
    }

    /// Passes on what the unit says from now on.
    fn follow(&mut self) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut command = Command::new("journalctl");
        command
            .args(["--quiet", "--follow", "--no-tail", "--output=cat"])
            .arg(format!("--since=@{}.{:06}", since.as_secs(), since.subsec_micros()))
            .arg(format!("_SYSTEMD_UNIT={}", self.name))
            .stdin(Stdio::null())
            // What the guard tells the group is not for it.
            .process_group(0)
            .kill_on_drop(true);
        // Without a journal the unit runs all the same.
        self.output = command.spawn().ok();
    }

    /// Lets the last words come.
    async fn finish(&mut self) {
        if let Some(mut output) = self.output.take() {
            sleep(LAST_WORDS).await;
            let _ = output.kill().await;
        }
        let _ = fs::remove_file(self.variables());
    }
}

impl Outside for Unit<'_> {
    async fn start(&mut self, begins: impl Fn() -> io::Result<()>) -> Result<(), String> {
        let found = self.look().await?;
        let is = |name: &str| found.get(name).map_or("", String::as_str);
        let name = self.name;
        if is("LoadState") == "not-found" {
            return Err(format!(
                "there is no unit `{name}` on this machine: `systemctl cat {name}` looks for it"
            ));
        }
        check_no_other_starter(name, &found)?;
        begins().map_err(|error| error.to_string())?;
        self.prepare().await?;
        self.follow();
        // How often it may start is Quorate's matter. It has not failed yet, the first time.
        let _ = systemctl(&["reset-failed", "--", name]).await;
        // Whoever has started it meanwhile did so without a lease.
        let started = systemctl(&["restart", "--", name]).await.map(drop);
        if started.is_err() {
            self.finish().await;
        }
        started
    }

    async fn ended(&mut self) -> u8 {
        loop {
            let Ok(found) = self.look().await else {
                sleep(ASK).await;
                continue;
            };
            let is = |name: &str| found.get(name).map_or("", String::as_str);
            if ["inactive", "failed"].contains(&is("ActiveState")) {
                let status = is("ExecMainStatus").parse::<u8>().unwrap_or(1);
                // As a shell has it: what ended by itself, and what a signal ended.
                let code =
                    if is("ExecMainCode") == "1" { status } else { 128_u8.saturating_add(status) };
                self.finish().await;
                return code;
            }
            let process = Path::new("/proc").join(is("MainPID"));
            // Some have no main process, and some are between two.
            let has_process = is("MainPID") != "0";
            let until = Instant::now() + if has_process { ASK } else { 5 * LOOK };
            while Instant::now() < until && (process.exists() || !has_process) {
                sleep(LOOK).await;
            }
        }
    }

    async fn stop(&mut self) -> Result<(), String> {
        systemctl(&["stop", "--", self.name]).await?;
        self.finish().await;
        Ok(())
    }

    async fn kill(&mut self) {
        loop {
            // First this, or systemd would start it again where `Restart=` says so.
            let _ = systemctl(&["stop", "--no-block", "--", self.name]).await;
            let _ = systemctl(&["kill", "--signal=KILL", "--", self.name]).await;
            let state = self.look().await.ok().and_then(|mut found| found.remove("ActiveState"));
            if state.is_some_and(|state| ["inactive", "failed"].contains(&&state[..])) {
                return self.finish().await;
            }
            sleep(LOOK / 5).await;
        }
    }
}

/// Refuses a unit with these properties if systemd would start it without a lease. Static and generated units are never
/// `enabled`: only their reverse dependencies show that they start at boot.
fn check_no_other_starter(name: &str, found: &BTreeMap<String, String>) -> Result<(), String> {
    let is = |property: &str| found.get(property).map_or("", String::as_str);
    if ["enabled", "enabled-runtime"].contains(&is("UnitFileState")) {
        return Err(format!(
            "`{name}` starts by itself with the machine, and could run twice: `systemctl disable {name}` leaves that to Quorate"
        ));
    }
    if let Some(other) = is("TriggeredBy").split_whitespace().next() {
        return Err(format!(
            "`{other}` starts `{name}` too, and it could run twice: `systemctl disable --now {other}` leaves that to Quorate"
        ));
    }
    for property in ["WantedBy", "RequiredBy", "UpheldBy", "BoundBy"] {
        if let Some(other) = is(property).split_whitespace().next() {
            return Err(format!(
                "`{other}` starts `{name}` too ({property}={other}), and it could run twice: remove that dependency (for \
                 Quadlet, the [Install] section), then run `systemctl daemon-reload`"
            ));
        }
    }
    Ok(())
}

/// What `systemctl` answers; or its own first sentence.
async fn systemctl(args: &[&str]) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    command
        .arg("--no-ask-password")
        .args(args)
        .stdin(Stdio::null())
        .process_group(0)
        .kill_on_drop(true);
    let done = command.output().await.map_err(|error| {
        format!("units need systemd, and `systemctl` cannot be run on this machine: {error}")
    })?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&done.stderr);
    Err(format!("`systemctl {}`: {}", args.join(" "), said.lines().next().unwrap_or("it failed")))
}

/// Variables as systemd reads them from a file (`EnvironmentFile=` in `systemd.exec(5)`).
fn quoted(env: &BTreeMap<String, String>) -> String {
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
    fn a_unit_that_systemd_starts_by_itself_is_refused() {
        let check = |state: &str, property: &str, value: &str| {
            let found = [("UnitFileState", state), (property, value)];
            let found = found.map(|(name, value)| (name.to_owned(), value.to_owned()));
            check_no_other_starter("shop.service", &found.into())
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
