//! Guards the key file's encryption key with a TPM or the system's keychain.
//!
//! Both are reached through their standard tools: `tpm2-tools`, and `secret-tool` or macOS's
//! `security`. Their C libraries cannot be linked into a static binary, and are needed only at
//! startup. Secrets pass through pipes, never through arguments or files.

use std::fmt;
use std::fs::{self, DirBuilder};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_mesh::ticket;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{FileKey, KeyFileError, random};

/// Interval between checks whether a tool has exited, and how many are made. A keychain may be
/// waiting for a password that nobody will type.
const TOOL_POLLS: (Duration, u32) = (Duration::from_millis(10), 6_000);

/// The attributes of the TPM's objects. Without `noda`, a few power cuts would trigger its lockout
/// against password guessing.
const ATTRIBUTES: &str = "fixedtpm|fixedparent|userwithauth|noda";

/// What protects a node's secret keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protection {
    /// Only the key file's permissions.
    File,
    /// This machine's TPM 2.0.
    Tpm,
    /// The user's keychain: the Secret Service on Linux, the login keychain on macOS.
    Keychain,
    /// A [`Signer`](quorate_store::identity::Signer) of the program that embeds the node.
    External,
}

impl Protection {
    /// Returns the name that commands and JSON use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Protection::File => "file",
            Protection::Tpm => "tpm",
            Protection::Keychain => "keychain",
            Protection::External => "external",
        }
    }
}

impl fmt::Display for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Protection::Tpm { "TPM" } else { self.name() })
    }
}

/// What the key file stores about its file key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Sealed {
    None,
    /// An object that only the TPM that created it can load.
    Tpm {
        public: Vec<u8>,
        private: Vec<u8>,
    },
    /// The name of the keychain's item.
    Keychain(String),
    External,
}

impl Sealed {
    pub(super) fn protection(&self) -> Protection {
        match self {
            Sealed::None => Protection::File,
            Sealed::Tpm { .. } => Protection::Tpm,
            Sealed::Keychain(_) => Protection::Keychain,
            Sealed::External => Protection::External,
        }
    }

    /// Hands `key` to `protection`, and checks that it comes back.
    pub(super) fn seal(
        protection: Protection,
        key: &FileKey,
        node: NodeId,
        dir: &Path,
    ) -> Result<Sealed, KeyFileError> {
        let sealed = match protection {
            Protection::Tpm => Tpm::open(dir).and_then(|tpm| tpm.seal(key)),
            Protection::Keychain => keychain_store(node, key),
            Protection::File | Protection::External => return Err(KeyFileError::External),
        };
        let checked = sealed.and_then(|sealed| match sealed.release(dir)? == *key {
            true => Ok(sealed),
            false => Err(io::Error::other("it returned a different key")),
        });
        checked
            .map_err(|error| KeyFileError::NotProtected { protection, reason: error.to_string() })
    }

    /// Returns the file key, or `None` if the file is not encrypted.
    pub(super) fn unseal(&self, dir: &Path) -> Result<Option<FileKey>, KeyFileError> {
        match self.protection() {
            Protection::File => Ok(None),
            Protection::External => Err(KeyFileError::External),
            protection => self
                .release(dir)
                .map(Some)
                .map_err(|error| KeyFileError::Locked { protection, reason: error.to_string() }),
        }
    }

    fn release(&self, dir: &Path) -> io::Result<FileKey> {
        let key = match self {
            Sealed::Tpm { public, private } => Tpm::open(dir)?.unseal(public, private)?,
            Sealed::Keychain(item) => keychain_lookup(item)?,
            Sealed::None | Sealed::External => Zeroizing::default(),
        };
        key[..].try_into().map(Zeroizing::new).map_err(|_| io::Error::other("it returned no key"))
    }
}

/// A session with the TPM. Its directory holds only objects that the TPM has encrypted.
struct Tpm {
    dir: PathBuf,
}

impl Tpm {
    /// Creates the primary key. The TPM derives it from its seed, so it needs no persistent handle.
    fn open(parent: &Path) -> io::Result<Tpm> {
        let tpm =
            Tpm { dir: parent.join(format!("tpm-{}", ticket::to_text(random()[..5].to_vec()))) };
        DirBuilder::new().mode(0o700).create(&tpm.dir)?;
        let attributes = format!("{ATTRIBUTES}|sensitivedataorigin|restricted|decrypt");
        tpm.run(&format!("tpm2_createprimary -C o -G ecc -a {attributes} -c parent"), &[])?;
        Ok(tpm)
    }

    fn seal(&self, key: &FileKey) -> io::Result<Sealed> {
        self.run(
            &format!("tpm2_create -C parent -a {ATTRIBUTES} -i - -u public -r private"),
            &**key,
        )?;
        let (public, private) = (self.dir.join("public"), self.dir.join("private"));
        Ok(Sealed::Tpm { public: fs::read(public)?, private: fs::read(private)? })
    }

    fn unseal(&self, public: &[u8], private: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
        fs::write(self.dir.join("public"), public)?;
        fs::write(self.dir.join("private"), private)?;
        self.run("tpm2_load -C parent -u public -r private -c object", &[])?;
        self.run("tpm2_unseal -c object", &[])
    }

    fn run(&self, line: &str, input: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
        let output = run(line, Some(&self.dir), input);
        // The kernel unloads a process's objects when it exits. A simulator does not, and fills up.
        let tcti = std::env::var("TPM2TOOLS_TCTI").unwrap_or_default();
        if tcti.starts_with("swtpm") || tcti.starts_with("mssim") {
            let _ = run("tpm2_flushcontext -t", None, &[]);
        }
        output
    }
}

impl Drop for Tpm {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn keychain_store(node: NodeId, key: &FileKey) -> io::Result<Sealed> {
    // A new item each time, so that the current key file stays readable until it is replaced.
    let item = format!("{}-{}", node.short(), ticket::to_text(random()[..5].to_vec()));
    let text = Zeroizing::new(ticket::to_text(key.to_vec()));
    if cfg!(target_os = "macos") {
        let line =
            Zeroizing::new(format!("add-generic-password -s quorate -a {item} -w {}\n", *text));
        run("security -i", None, line.as_bytes())?;
    } else {
        let line = format!("secret-tool store --label=quorate-{item} service quorate item {item}");
        run(&line, None, text.as_bytes())?;
    }
    Ok(Sealed::Keychain(item))
}

fn keychain_lookup(item: &str) -> io::Result<Zeroizing<Vec<u8>>> {
    let line = if cfg!(target_os = "macos") {
        format!("security find-generic-password -s quorate -a {item} -w")
    } else {
        format!("secret-tool lookup service quorate item {item}")
    };
    let text = run(&line, None, &[])?;
    let key = std::str::from_utf8(&text).ok().and_then(|text| ticket::from_text(text.trim()));
    key.map(Zeroizing::new).ok_or_else(|| io::Error::other(format!("its item {item} is not a key")))
}

/// Runs a tool, without a shell, and returns its output. Input and output must fit into a pipe.
fn run(line: &str, dir: Option<&Path>, input: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut words = line.split(' ');
    let tool = words.next().unwrap_or_default();
    let mut command = Command::new(tool);
    command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    if let Some(dir) = dir {
        command.current_dir(dir);
    }
    let mut child = command.spawn().map_err(|error| {
        let package = if tool.starts_with("tpm2") { "tpm2-tools" } else { "libsecret-tools" };
        io::Error::other(format!("cannot run {tool} ({error}): install {package}"))
    })?;
    // A tool that fails at once closes the pipe, and its own message says more.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
    for _ in 0..TOOL_POLLS.1 {
        let Some(status) = child.try_wait()? else {
            #[expect(
                clippy::disallowed_methods,
                reason = "std cannot wait for a child with a timeout"
            )]
            std::thread::sleep(TOOL_POLLS.0);
            continue;
        };
        let (mut output, mut errors) = (Zeroizing::new(Vec::new()), String::new());
        child.stdout.take().map(|mut stdout| stdout.read_to_end(&mut output)).transpose()?;
        if status.success() {
            return Ok(output);
        }
        child.stderr.take().map(|mut stderr| stderr.read_to_string(&mut errors));
        let cause =
            errors.lines().find(|line| line.starts_with("ERROR: ")).or(errors.lines().last());
        let cause = cause.unwrap_or("it has no such item, or is locked");
        return Err(io::Error::other(format!(
            "{tool} failed: {}",
            cause.trim_start_matches("ERROR: ")
        )));
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!("{tool} did not finish within a minute")))
}
