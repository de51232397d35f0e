//! The binary that the servers are to run.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorate_control::protocol::Failure;

use super::machine::Machine;
use crate::cli::input::unreadable;
use crate::cli::remote::ssh::Channel;

const UNIT: &str = include_str!("../../../../packaging/quorate-apps.service");
/// Writes `$1` bytes to a file that lasts until the input ends. Prints its path, its version, and whether the
/// server has that binary already. `/tmp` may not allow programs.
const STAGE: &str = r#"set -e; f=$(mktemp /usr/local/bin/.quorate.XXXXXX); trap 'rm -f "$f"' EXIT; trap exit HUP PIPE TERM
head -c "$1" >"$f"; [ "$(wc -c <"$f")" = "$1" ]; chmod 700 "$f"; version=$("$f" --version); echo "$f"; echo "$version"
cmp -s "$f" /usr/local/bin/quorate && echo same || echo; cat >/dev/null"#;
/// The numbers of processor architectures in an ELF header.
const MACHINES: [(u8, &str); 2] = [(62, "x86_64"), (183, "aarch64")];

pub(super) struct Binary {
    path: PathBuf,
    /// The architecture for which it is a Linux program, if it is one.
    machine: Option<&'static str>,
}

/// The binary on a server, until this is dropped.
pub(super) struct Staged {
    pub(super) path: String,
    pub(super) version: String,
    pub(super) is_installed: bool,
    _script: Channel,
}

impl Binary {
    pub(super) fn open(path: Option<&Path>) -> Result<Binary, Failure> {
        let own = || {
            std::env::current_exe()
                .map_err(|it| Failure::failed(format!("cannot find this program: {it}")))
        };
        let path = path.map_or_else(own, |it| Ok(it.to_owned()))?;
        let mut header = Vec::new();
        File::open(&path)
            .and_then(|it| it.take(20).read_to_end(&mut header))
            .map_err(|it| unreadable(&path, &it))?;
        let number = header.get(18).filter(|_| header.starts_with(b"\x7fELF"));
        let machine = MACHINES.iter().find(|(it, _)| Some(it) == number).map(|(_, name)| *name);
        Ok(Binary { path, machine })
    }

    /// Copies it to a server, and checks that it runs there.
    pub(super) fn stage(&self, machine: &Machine) -> Result<Staged, Failure> {
        let ssh = &machine.ssh;
        let wanted = machine.fact("machine");
        let remedy = format!(
            "pass `--binary` with the `quorate` from the release's archive for Linux on {wanted}"
        );
        if self.machine != Some(wanted) {
            let kind =
                self.machine.map_or("not a Linux program".to_owned(), |it| format!("for {it}"));
            return Err(Failure::refused(format!(
                "{ssh}: it is {wanted}, and {} is {kind}: {remedy}",
                self.path.display()
            )));
        }
        let unreadable = |error| unreadable(&self.path, &error);
        let mut file = File::open(&self.path).map_err(unreadable)?;
        let mut script =
            ssh.start(STAGE, &[&file.metadata().map_err(unreadable)?.len().to_string()])?;
        if io::copy(&mut file, script.writer()).is_err() {
            return Err(script.failure());
        }
        let with_remedy = |it: Failure| match it.is_unanswered()
            || it.code == quorate_control::protocol::Code::Unreachable
        {
            true => it,
            false => {
                Failure { message: format!("{it}. The binary does not run there: {remedy}"), ..it }
            }
        };
        let path = script.line().map_err(with_remedy)?;
        let version = script.line()?;
        Ok(Staged { path, version, is_installed: script.line()? == "same", _script: script })
    }
}

impl Staged {
    /// Installs it with its unit, and restarts the node. Empty `settings` leave those and the secret alone.
    pub(super) fn install(
        &self,
        machine: &Machine,
        settings: &str,
        secret: &str,
    ) -> Result<(), Failure> {
        // A distribution owns /usr/bin.
        let unit = UNIT.replace("/usr/bin/quorate", "/usr/local/bin/quorate");
        machine
            .ssh
            .run(include_str!("install.sh"), &[&self.path, &unit, settings], &mut secret.as_bytes())
            .map(drop)
    }
}
