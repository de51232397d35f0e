//! The one-off unit of a command. Its file under `/run` copies the settings of the program's unit, such
//! as the user, the directory, the variables and the sandbox.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_core::apps::definition::Definition;

use super::Sandbox;
use super::init::INIT;
use super::link::Link;
use crate::backend::Variables;
use crate::backend::errors::UnitError;
use crate::backend::unit::{UNITS, Unit, load_credentials, settings, systemctl};
use crate::backend::{BackendError, ExternalWorkload, OneOff, unit_gate, wrapper};

/// The settings of `[Unit]` that are copied, so that a release command finds what the program needs.
const DEPENDENCIES: [&str; 5] =
    ["After", "JoinsNamespaceOf", "Requires", "RequiresMountsFor", "Wants"];
/// How the settings of `[Service]` begin that are not copied: those about the program's commands,
/// lifecycle and streams.
const NOT_COPIED: [&str; 28] = [
    "BusName",
    "ExecCondition",
    "ExecReload",
    "ExecStart",
    "ExecStop",
    "ExitType",
    "FailureAction",
    "FileDescriptorStore",
    "FinalKillSignal",
    "Kill",
    "NotifyAccess",
    "OpenFile",
    "PIDFile",
    "ReloadSignal",
    "RemainAfterExit",
    "Restart",
    "RootDirectoryStartOnly",
    "RuntimeMaxSec",
    "RuntimeRandomizedExtraSec",
    "SendSIG",
    "Sockets",
    "Standard",
    "StartLimit",
    "SuccessExitStatus",
    "TTY",
    "Timeout",
    "Type",
    "Watchdog",
];
/// The unit ends by being killed, which must not remove the program's runtime directory.
const LIFECYCLE: &str = "Type=exec\nKillSignal=SIGKILL\nSuccessExitStatus=SIGKILL\n\
    RuntimeDirectoryPreserve=yes\nStandardError=journal\n";

pub(super) struct OneOffUnit<'a> {
    name: String,
    /// The name of the program's unit.
    program: &'a str,
    definition: &'a Definition,
    program_has_begun: bool,
    /// The unit's file, except for its streams.
    text: String,
}

impl<'a> OneOffUnit<'a> {
    pub(super) fn new(
        program: &'a str,
        definition: &'a Definition,
        one_off: &OneOff,
    ) -> OneOffUnit<'a> {
        // With the same instance, specifiers such as `%i` keep their meaning.
        let ending = program.find('@').map_or(".service", |at| &program[at..]);
        OneOffUnit {
            name: format!("quorate-{}-{}{ending}", definition.name, one_off.id),
            program,
            definition,
            program_has_begun: one_off.program_has_begun,
            text: String::new(),
        }
    }

    fn path(&self) -> PathBuf {
        Path::new(UNITS).join(&self.name)
    }

    /// Writes the unit's file, with streams that systemd opens through this process.
    fn write(&self, input: &impl AsRawFd, output: &impl AsRawFd) -> io::Result<()> {
        let own = format!("file:/proc/{}/fd", std::process::id());
        let text = format!(
            "{}StandardInput={own}/{}\nStandardOutput={own}/{}\n",
            self.text,
            input.as_raw_fd(),
            output.as_raw_fd()
        );
        // The program's unit may have credentials.
        let mut file =
            File::options().create_new(true).write(true).mode(0o600).open(self.path())?;
        file.write_all(text.as_bytes())
    }
}

impl Sandbox for OneOffUnit<'_> {
    async fn prepare(&mut self) -> Result<Variables, BackendError> {
        let program = Unit::new(self.program, self.definition);
        if !self.program_has_begun {
            program.check().await?;
            program.configure().await?;
        }
        let files = systemctl(&["cat", "--", self.program]).await?;
        let mut text = copy_settings(&files, &program.drop_in().to_string_lossy(), self.program);
        // Each unit would get a user of its own.
        if program.property("DynamicUser").await? == "yes" {
            for key in ["User", "Group"] {
                let _ = writeln!(text, "{key}={}", program.property(key).await?);
            }
        }
        let mut env = self.definition.env.clone();
        if program.needs_credentials().await? {
            text += &load_credentials(&self.name, &self.definition.secret_files, &mut env);
        }
        let binary = wrapper::binary()?;
        unit_gate::check_binary(&binary)?;
        let own = settings(self.definition);
        self.text = format!("{text}{own}{LIFECYCLE}ExecStart=\"{binary}\" {INIT}\n");
        Ok(env)
    }

    async fn start(&mut self) -> Result<Link, BackendError> {
        let failed = |error| UnitError::Write(self.path(), error);
        let (input, orders) = io::pipe().map_err(failed)?;
        let (reports, output) = io::pipe().map_err(failed)?;
        self.write(&input, &output).map_err(failed)?;
        // systemd finds a new file by itself, unless it has just listed that directory.
        if Unit::new(&self.name, self.definition).property("LoadState").await? == "not-found" {
            systemctl(&["daemon-reload"]).await?;
        }
        let started = systemctl(&["start", "--", &self.name]).await;
        started.map_err(|why| UnitError::OneOff(Box::new(why), self.name.clone()))?;
        Ok(Link { orders: Box::new(orders), reports: Box::new(reports) })
    }

    fn binary(&self) -> Result<Vec<String>, BackendError> {
        Ok(vec![wrapper::binary()?])
    }

    async fn remove(&mut self) {
        Unit::new(&self.name, self.definition).kill().await;
        // These fail if the unit has not failed, or was never written.
        let _ = systemctl(&["reset-failed", "--", &self.name]).await;
        let _ = fs::remove_file(self.path());
    }
}

/// Returns the beginning of a unit's file with the settings in `files`, which is the output of `systemctl
/// cat` for the unit `program`. Quorate's drop-in `own` is ignored.
fn copy_settings(files: &str, own: &str, program: &str) -> String {
    let mut dependencies = unit_gate::settings_in("[Unit]", files, own);
    dependencies.retain(|(key, _)| DEPENDENCIES.contains(&key.as_str()));
    let mut service = unit_gate::settings_in("[Service]", files, own);
    service.retain(|(key, _)| !NOT_COPIED.iter().any(|it| key.starts_with(it)));
    let lines = |settings: Vec<(String, String)>| {
        let line = |(key, value): (String, String)| [key, resolve_names(&value, program)].join("=");
        settings.into_iter().map(|it| line(it) + "\n").collect::<String>()
    };
    format!(
        "[Unit]\nDescription=A command beside {program}\nJoinsNamespaceOf={program}\n{}[Service]\n{}",
        lines(dependencies),
        lines(service)
    )
}

/// Replaces the specifiers for the name of the unit `program`.
fn resolve_names(value: &str, program: &str) -> String {
    let stem = program.trim_end_matches(".service");
    let prefix = stem.split_once('@').map_or(stem, |(prefix, _)| prefix);
    let last = prefix.rsplit('-').next().unwrap_or(prefix);
    let names = [("%n", program), ("%N", stem), ("%p", prefix), ("%j", last)];
    let resolve = |part: &str| {
        names.iter().fold(part.to_owned(), |part, (specifier, name)| part.replace(specifier, name))
    };
    value.split("%%").map(resolve).collect::<Vec<_>>().join("%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_is_copied_but_not_the_lifecycle() {
        let files = "# /lib/web-shop@.service\n[Unit]\nWants=db.service\nOnFailure=mail.service\n\
            [Service]\nType=notify\nExecStartPre=/bin/a\nRestart=always\nRestrictRealtime=yes\n\
            StateDirectory=%p/%i\nEnvironment=A=%%n B=%N\n[Install]\nWantedBy=a.target\n\
            # /run/own.conf\n[Service]\nUser=earlier\n";
        let expected = "[Unit]\nDescription=A command beside web-shop@1.service\n\
            JoinsNamespaceOf=web-shop@1.service\nWants=db.service\n[Service]\n\
            RestrictRealtime=yes\nStateDirectory=web-shop/%i\nEnvironment=A=%%n B=web-shop@1\n";
        assert_eq!(copy_settings(files, "/run/own.conf", "web-shop@1.service"), expected);
    }
}
