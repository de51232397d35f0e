//! `quorate proof`.

mod verify;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

use clap::Subcommand;
use quorate_control::protocol::proof::{RootDoc, SignatureDoc};
use quorate_control::protocol::{Failure, Request};

use super::input::blob;
use super::output::{Output, Show};
use super::request::ask;
use super::text::utc;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ProofCommand {
    /// Show the store's Merkle root, signed by this node
    Root,
    /// Publish this node's signature on the root, so that other nodes add it to their proofs
    Publish,
    /// Print a proof of a key's value or of its absence
    Get {
        /// The key to prove
        key: OsString,
    },
    /// Print a proof of all keys with a prefix, and of their values
    List {
        /// The prefix [default: the whole store]
        prefix: Option<OsString>,
    },
    /// Verify a proof without a node, and print what it shows
    ///
    /// Exits with 0 if the proof is valid, even if it shows that the key is absent, and with 4 if
    /// it is refused. A proof shows a state that was signed, which may not be the latest.
    Verify(verify::Verify),
}

pub(super) async fn run(
    data: &Path,
    command: ProofCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let request = match command {
        ProofCommand::Verify(args) => return verify::run(args, output),
        ProofCommand::Root => Request::Root { publish: false },
        ProofCommand::Publish => Request::Root { publish: true },
        ProofCommand::Get { key } => Request::Prove { key: blob(key), prefix: false },
        ProofCommand::List { prefix } => {
            Request::Prove { key: blob(prefix.unwrap_or_default()), prefix: true }
        }
    };
    ask(data, request, output).await
}

impl Show for RootDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "store        {}", self.store)?;
        writeln!(out, "root         {}", self.root)?;
        writeln!(out, "keys         {}", self.keys)?;
        writeln!(out, "node         {}", self.node)?;
        writeln!(out, "signing key  {}", self.signing_key)?;
        for SignatureDoc { signing_key, time_ms } in &self.signatures {
            writeln!(out, "signed by    {signing_key:.10} at {}", utc(*time_ms))?;
        }
        Ok(())
    }
}
