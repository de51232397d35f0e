//! The binary that the servers are to run.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_control::protocol::Failure;

use super::machine::Machine;
use super::release::Release;
use crate::cli::input::unreadable;
use crate::cli::remote::ssh::{Channel, HELPER};

const UNIT: &str = include_str!("../../../../packaging/quorate-apps.service");
/// Writes `$1` bytes to a file that lasts until the input ends. Prints its path, its version, whether the
/// server has that binary already, and whether it lacks the helper `$2`. `/tmp` may not allow programs.
const STAGE: &str = r#"set -e; f=$(mktemp /usr/local/bin/.quorate.XXXXXX); trap 'rm -f "$f"' EXIT; trap exit HUP PIPE TERM
head -c "$1" >"$f"; [ "$(wc -c <"$f")" = "$1" ]; chmod 700 "$f"; version=$("$f" --version); echo "$f"; echo "$version"
cmp -s "$f" /usr/local/bin/quorate && echo same || echo; "$f" "$2" listen </dev/null 2>/dev/null || echo old; cat >/dev/null"#;
/// The numbers of processor architectures in an ELF header.
const MACHINES: [(u8, &str); 2] = [(62, "x86_64"), (183, "aarch64")];

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Source {
    /// The `quorate` binary for the servers [default: this one]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Take each server's binary from the release in this directory, or at this HTTPS address
    #[arg(long, value_name = "URL", conflicts_with = "binary")]
    release: Option<String>,
    /// The public key that has signed the release [default: the one built into this binary]
    #[arg(long, value_name = "FILE", requires = "release")]
    release_key: Option<PathBuf>,
}

pub(super) enum Binary {
    File(PathBuf),
    Release(Release),
}

/// The binary on a server, until this is dropped.
pub(super) struct Staged {
    pub(super) path: String,
    pub(super) version: String,
    pub(super) is_installed: bool,
    _script: Channel,
}

/// Returns the architecture for which a file is a Linux program, if it is one.
fn machine_of(path: &Path) -> Result<Option<&'static str>, Failure> {
    let mut header = Vec::new();
    File::open(path)
        .and_then(|it| it.take(20).read_to_end(&mut header))
        .map_err(|it| unreadable(path, &it))?;
    let number = header.get(18).filter(|_| header.starts_with(b"\x7fELF"));
    Ok(MACHINES.iter().find(|(it, _)| Some(it) == number).map(|(_, name)| *name))
}

/// Returns the numbers in a version such as `quorate 0.3.1-rc.2`, up to the patch level.
fn numbers(version: &str) -> Vec<u32> {
    version.split([' ', '.', '-']).filter_map(|it| it.parse().ok()).take(3).collect()
}

impl Binary {
    pub(super) fn open(source: &Source) -> Result<Binary, Failure> {
        if let Some(location) = &source.release {
            return Release::open(location, source.release_key.as_deref()).map(Binary::Release);
        }
        let own = || {
            std::env::current_exe()
                .map_err(|it| Failure::failed(format!("cannot find this program: {it}")))
        };
        let path = source.binary.clone().map_or_else(own, Ok)?;
        machine_of(&path).map(|_| Binary::File(path))
    }

    /// Copies it to a server, and checks that it runs there.
    pub(super) fn stage(&self, machine: &Machine) -> Result<Staged, Failure> {
        let ssh = &machine.ssh;
        let wanted = machine.fact("machine");
        let remedy = format!(
            "pass `--release` with a release's address, or `--binary` with a `quorate` for Linux on {wanted}"
        );
        let on_server = |it: Failure| Failure { message: format!("{ssh}: {it}"), ..it };
        let path = match self {
            Binary::File(path) => path.clone(),
            Binary::Release(release) => release.binary(wanted).map_err(on_server)?,
        };
        let found = machine_of(&path)?;
        if found != Some(wanted) {
            let kind = found.map_or("not a Linux program".to_owned(), |it| format!("for {it}"));
            return Err(Failure::refused(format!(
                "{ssh}: it is {wanted}, and {} is {kind}: {remedy}",
                path.display()
            )));
        }
        let unreadable = |error| unreadable(&path, &error);
        let mut file = File::open(&path).map_err(unreadable)?;
        let mut script =
            ssh.start(STAGE, &[&file.metadata().map_err(unreadable)?.len().to_string(), HELPER])?;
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
        let is_installed = script.line()? == "same";
        let installed = machine.fact("version");
        if script.line()? == "old"
            || numbers(&version) < numbers(installed) && machine.has("has_data")
        {
            return Err(Failure::refused(format!(
                "{ssh}: {version} is older than the servers need, and data cannot be downgraded: use a later one"
            )));
        }
        Ok(Staged { path, version, is_installed, _script: script })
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
