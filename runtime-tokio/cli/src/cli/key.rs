//! `quorate key protect` and `quorate id`.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueEnum};
use quorate_control::failures::data_dir_failure;
use quorate_control::keys::file_failure;
use quorate_control::protocol::Failure;
use quorate_control::session::act_as_owner;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::keys::protection::Protection;
use quorate_runtime_tokio::keys::{file, to_did};
use quorate_runtime_tokio::node::data_dir::{DataDir, DataDirError, node_id, restore_key};
use serde_json::json;

use super::input;
use super::output::{Output, note};

/// Maximum size of a recovery code, in bytes.
const MAX_INPUT_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Encrypt this node's key file with the TPM or the keychain, and print a recovery code
    #[command(display_order = 100)]
    Protect {
        /// How to protect the keys
        #[arg(value_name = "WITH")]
        with: Protector,
        /// Unlock the keys with the recovery code in this file, or on standard input for `-`, after the
        /// TPM or keychain was lost
        #[arg(long, value_name = "FILE")]
        recovery_code_file: Option<PathBuf>,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Protector {
    /// This machine's TPM 2.0, through tpm2-tools
    Tpm,
    /// This user's keychain, through secret-tool or macOS's security
    Keychain,
    /// Only the file's permissions
    File,
}

pub(super) fn run(data: &Path, command: KeyCommand, output: &mut Output) -> Result<(), Failure> {
    let KeyCommand::Protect { with, recovery_code_file } = command;
    act_as_owner(data)?;
    protect(data, with, recovery_code_file.as_deref(), output)
}

fn protect(
    data: &Path,
    with: Protector,
    code_file: Option<&Path>,
    output: &mut Output,
) -> Result<(), Failure> {
    node_id(data).map_err(|error| data_dir_failure(&error))?;
    let protection = match with {
        Protector::Tpm => Protection::Tpm,
        Protector::Keychain => Protection::Keychain,
        Protector::File => Protection::File,
    };
    let code = code_file.map(|file| input::read(file, MAX_INPUT_BYTES)).transpose()?;
    // The code is ASCII, so this also reads a file with a byte order mark or in UTF-16.
    let code = code.map(|bytes| {
        bytes.into_iter().filter(u8::is_ascii_graphic).map(char::from).collect::<String>()
    });
    let is_json = output.is_json();
    let document =
        |code: Option<&str>| json!({ "protection": protection.name(), "recovery_code": code });
    // Not through `output`, which takes a closed pipe for success.
    let save = |code: &str| {
        let line = if is_json { document(Some(code)).to_string() } else { code.to_owned() };
        let mut out = super::terminal::stdout();
        writeln!(out, "{line}").and_then(|()| out.flush())
    };
    file::protect(data, protection, code.as_deref(), save).map_err(|error| file_failure(&error))?;
    match (protection, is_json) {
        (Protection::File, true) => return output.raw(format!("{}\n", document(None)).as_bytes()),
        (Protection::File, false) => {
            return output.raw(b"the keys are protected only by the permissions of identity.key\n");
        }
        (_, true) => return Ok(()),
        (_, false) => {}
    }
    note(&format!(
        "The {protection} now protects this node's keys. Keep the recovery code away from this \
         machine: without it, the node is lost if the {protection} is. Earlier copies of identity.key \
         stay valid until you run `quorate key rotate`."
    ));
    Ok(())
}

/// Prints an id. Without `given`, prints the node's own, first creating the node if there is none.
pub(super) fn id(
    data: &Path,
    given: Option<NodeId>,
    as_did: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    if given.is_none() {
        act_as_owner(data)?;
        restore_key(data);
    }
    let id = match given.map_or_else(|| node_id(data), Ok) {
        Err(DataDirError::Missing(_)) => {
            DataDir::open(data, true).map_err(|error| data_dir_failure(&error))?;
            note(&format!("created a new node in {}", data.display()));
            node_id(data)
        }
        other => other,
    };
    let id = id.map_err(|error| data_dir_failure(&error))?;
    let line = match (output.is_json(), as_did) {
        (true, false) => json!({ "node": id.to_string() }).to_string(),
        (true, true) => json!({ "node": id.to_string(), "did": to_did(&id) }).to_string(),
        (false, true) => to_did(&id),
        (false, false) => id.to_string(),
    };
    output.raw(format!("{line}\n").as_bytes())
}
