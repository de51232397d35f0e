//! `quorate rollout maintainers`: changes the set of maintainers.
//!
//! The running node supplies the current set. The proposal for the next set is a file that
//! maintainers pass around until a quorum of both the old and the new set have signed it. A node
//! that participates in the rollout then adopts the proposal and writes it to the store, from which
//! the other nodes read it.

use std::path::Path;

use quorate_core::quorum::nostr::PublicKey;
use quorate_core::quorum::{Maintainers, Succession};
use quorate_runtime_tokio::node::data_dir::node_id;
use quorate_runtime_tokio::rollout::keys::{npub, parse_public};
use serde::{Deserialize, Serialize};

use super::args::{KeyFile, MaintainersCommand};
use super::keys::{key_file, read_key};
use crate::cli::destination::{self, Readers};
use crate::cli::input::read;
use crate::cli::output::Output;
use crate::cli::request::ask;
use quorate_control::operations::mesh::{ListAliases, NameDoc};
use quorate_control::operations::rollout::{self, Adopt, MaintainersDoc};
use quorate_control::protocol::Failure;
use quorate_control::rollout::now_s;
use quorate_control::session::Session;

/// Maximum size of a proposal file, in bytes: enough for 128 signatures and the surrounding JSON.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The proposal file that maintainers pass around for signing.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProposalFile {
    network: String,
    /// The current set of maintainers.
    current: Maintainers,
    succession: Succession,
}

impl ProposalFile {
    fn read(path: &Path) -> Result<ProposalFile, Failure> {
        serde_json::from_slice(&read(path, MAX_FILE_BYTES)?).map_err(|error| {
            let message = format!("{}: not a valid maintainers proposal: {error}", path.display());
            Failure::usage(message)
        })
    }

    /// Writes the file and prints the signature count, unless the file itself goes to stdout.
    fn write(&self, path: &Path, output: &mut Output) -> Result<(), Failure> {
        let text =
            serde_json::to_string_pretty(self).expect("strings and numbers always serialize");
        let printed = destination::write(path, Readers::AsUsual, (text + "\n").as_bytes());
        let printed =
            printed.map_err(|error| Failure::storage(format!("{}: {error}", path.display())))?;
        if printed { Ok(()) } else { self.show(output) }
    }

    /// Returns how many members of `set` have signed.
    fn signed(&self, set: &Maintainers) -> usize {
        let signs = |key: &PublicKey| {
            self.succession.signatures.iter().any(|signature| signature.pubkey == *key)
        };
        set.keys().iter().filter(|key| signs(key)).count()
    }

    /// Prints the proposed set and how many signatures it has and needs.
    fn show(&self, output: &mut Output) -> Result<(), Failure> {
        let next = &self.succession.next;
        let (old, new) = (self.signed(&self.current), self.signed(next));
        let (of_old, of_new) = (self.current.threshold(), next.threshold());
        if output.is_json() {
            let document = serde_json::json!({
                "network": self.network,
                "sequence": next.sequence(),
                "quorum": of_new,
                "maintainers": next.keys().iter().map(npub).collect::<Vec<_>>(),
                "signed_by_old": old,
                "needed_of_old": of_old,
                "signed_by_new": new,
                "needed_of_new": of_new,
            });
            return output.raw(format!("{document}\n").as_bytes());
        }
        let mut text = format!(
            "maintainers of {}, set {}: {of_new} of {}\n",
            self.network,
            next.sequence(),
            next.keys().len()
        );
        for key in next.keys() {
            text.push_str(&format!("             {}\n", npub(key)));
        }
        text.push_str(&format!(
            "signed by {old} of the old ({of_old} needed) and {new} of the new ({of_new} needed)\n"
        ));
        output.raw(text.as_bytes())
    }
}

pub(super) async fn run(
    data: &Path,
    command: MaintainersCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    match command {
        MaintainersCommand::Propose { follow, quorum, file } => {
            let mut keys = Vec::new();
            for who in follow {
                keys.push(maintainer(data, &who).await?);
            }
            propose(data, keys, quorum, &file, output).await
        }
        MaintainersCommand::Sign { file, key } => sign(data, &file, &key, output),
        MaintainersCommand::Adopt { file } => {
            let ProposalFile { succession, .. } = ProposalFile::read(&file)?;
            ask(data, Adopt { succession }, output).await
        }
    }
}

/// Resolves a maintainer's public key or alias to the public key.
pub(super) async fn maintainer(data: &Path, who: &str) -> Result<PublicKey, Failure> {
    match parse_public(who) {
        Ok(key) => return Ok(key),
        // Do not look up (or echo) a mistyped key, which may be a secret one. Without a node there
        // are no aliases.
        Err(wrong)
            if who.starts_with("npub") || who.starts_with("nsec") || node_id(data).is_err() =>
        {
            return Err(Failure::usage(wrong.to_string()));
        }
        Err(_) => {}
    }
    let mut session = Session::open_soon(data, false).await?;
    let aliases: Vec<NameDoc> = session.all(ListAliases).await?;
    session.close().await?;

    let named = aliases.iter().filter(|alias| alias.name == who);
    let found: Vec<PublicKey> = named.filter_map(|alias| parse_public(&alias.who).ok()).collect();
    match found[..] {
        [key] => Ok(key),
        [] => {
            let message = format!(
                "no maintainer is called `{who}`; `quorate name` lists the names, and a key begins with `npub`"
            );
            Err(Failure::not_found(message))
        }
        _ => {
            let message =
                format!("{} maintainers are called `{who}`: specify a public key", found.len());
            Err(Failure::usage(message))
        }
    }
}

async fn propose(
    data: &Path,
    follow: Vec<PublicKey>,
    quorum: u32,
    file: &Path,
    output: &mut Output,
) -> Result<(), Failure> {
    if file.is_file() {
        let message = format!("{} already exists: choose another file", file.display());
        return Err(Failure::refused(message));
    }
    let mut session = Session::open_soon(data, true).await?;
    let MaintainersDoc { network, current } = session.call(rollout::Maintainers).await?;
    let next = current.next(follow, quorum);
    let next = next.map_err(|bad| Failure::usage(bad.to_string()))?;
    let succession = Succession { next, signatures: Vec::new() };
    let paper = ProposalFile { network, current, succession };
    paper.write(file, output)
}

fn sign(data: &Path, file: &Path, key: &KeyFile, output: &mut Output) -> Result<(), Failure> {
    let key = read_key(&key_file(data, key))?;
    let mut paper = ProposalFile::read(file)?;
    let (public, next) = (key.public(), paper.succession.next.clone());
    if !next.keys().contains(&public) && !paper.current.keys().contains(&public) {
        let message = format!(
            "{} is in neither the current nor the proposed set, so its signature would not count",
            npub(&public)
        );
        return Err(Failure::refused(message));
    }
    paper.succession.signatures.retain(|signature| signature.pubkey != public);
    paper.succession.signatures.push(key.sign(next.draft(&paper.network, now_s())));
    paper.write(file, output)
}
