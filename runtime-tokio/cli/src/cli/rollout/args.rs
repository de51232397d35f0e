//! The arguments of the commands of `quorate rollout` that sign and verify.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_control::date;
use quorate_control::protocol::Failure;
use quorate_core::quorum::nostr::PublicKey;
use quorate_core::quorum::signal::{Artifact, Version};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use quorate_runtime_tokio::rollout::{keys, relay};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum KeysCommand {
    /// Create a key in a file that only you can read, and print its public key
    New(KeyFile),
    /// Print the public key
    Show(KeyFile),
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum MaintainersCommand {
    /// Write a proposal for the next set of maintainers, to be signed by a quorum of both the old
    /// and the new set
    Propose {
        /// A maintainer of the new set: a public key or name (repeatable)
        #[arg(long, value_name = "KEY", required = true)]
        follow: Vec<String>,
        /// The signature quorum: how many of the new maintainers must sign a release
        #[arg(long, value_name = "N")]
        quorum: u32,
        /// The proposal file to create; `-` writes standard output
        file: PathBuf,
    },
    /// Add your signature to a proposal
    Sign {
        /// The proposal file; `-` reads standard input and writes standard output
        file: PathBuf,
        #[command(flatten)]
        key: KeyFile,
    },
    /// Apply a fully signed proposal on this node; the store replicates it to the others
    Adopt {
        /// The proposal file; `-` reads standard input
        file: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct KeyFile {
    /// The maintainer's key file [default: maintainer.nsec in the data directory]
    #[arg(long, value_name = "FILE", env = "QUORATE_KEY")]
    pub(super) key: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(in crate::cli) struct Sign {
    #[command(subcommand)]
    pub(super) command: Option<SignCommand>,
    /// Sign exactly the release that this maintainer (a public key or name) signed last
    #[arg(long, value_name = "KEY", required = true)]
    pub(super) same_as: Option<String>,
    /// The network, if that maintainer signs for several
    #[arg(long, value_name = "NAME")]
    pub(super) network: Option<String>,
    #[command(flatten)]
    pub(super) signing: Signing,
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum SignCommand {
    /// Vote to upgrade the network to a version
    Upgrade {
        #[command(flatten)]
        release: Release,
        #[command(flatten)]
        signing: Signing,
    },
    /// Vote to restart the network from a new genesis, with a version
    Reboot {
        #[command(flatten)]
        release: Release,
        /// The URL of the genesis
        #[arg(long, value_name = "URL")]
        genesis_url: String,
        /// The deadline after which no node starts the reboot: "2026-12-21 14:30" (UTC), Unix time in
        /// seconds, or a duration from now such as 36h, which is rounded up so that other maintainers
        /// get the same value
        #[arg(long, value_name = "TIME", value_parser = moment)]
        required_by: Deadline,
        #[command(flatten)]
        signing: Signing,
    },
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Release {
    /// The semantic version; a leading `v` is ignored
    #[arg(long, value_parser = typed)]
    pub(super) version: VersionArg,
    #[command(flatten)]
    pub(super) bytes: ArtifactArgs,
    /// The network's name
    #[arg(long, value_name = "NAME")]
    pub(super) network: String,
}

/// The options that identify a release's artifact: a file or its hash.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
pub(in crate::cli) struct ArtifactArgs {
    /// The artifact file, whose SHA-256 is signed
    #[arg(long, value_name = "FILE")]
    pub(super) artifact: Option<PathBuf>,
    /// The artifact's SHA-256
    #[arg(long, value_name = "SHA-256", value_parser = hash)]
    pub(super) hash: Option<Artifact>,
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Rollback {
    /// The version to return to [default: the previous one, according to the running node]
    #[arg(long, value_parser = typed, requires = "of")]
    pub(super) version: Option<VersionArg>,
    /// The version to roll back [default: the current one, according to the running node]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    pub(super) of: Option<Version>,
    /// The artifact file of the version to return to
    #[arg(long, value_name = "FILE", conflicts_with = "hash", requires = "version")]
    pub(super) artifact: Option<PathBuf>,
    /// The SHA-256 of that artifact
    #[arg(long, value_name = "SHA-256", value_parser = hash, requires = "version")]
    pub(super) hash: Option<Artifact>,
    /// The network's name
    #[arg(long, value_name = "NAME")]
    pub(super) network: Option<String>,
    #[command(flatten)]
    pub(super) signing: Signing,
}

/// Options for signing a vote: the key, the expiry and where to publish it.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Signing {
    #[command(flatten)]
    pub(super) key: KeyFile,
    /// The vote expires after this time, such as 14d
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(super) expires: Option<Duration>,
    /// Print the signed vote instead of publishing it
    #[arg(long, conflicts_with = "relays")]
    pub(super) print: bool,
    #[command(flatten)]
    pub(super) to: RelayArgs,
}

/// The Nostr relays to which a vote is published, in addition to the local node's store.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct RelayArgs {
    /// Also use this Nostr relay, ws:// or wss:// (repeatable)
    #[arg(long = "relay", value_name = "URL", value_parser = relay_url)]
    pub(super) relays: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Verify {
    /// The certificate, as printed by `quorate rollout certificate`; `-` reads standard input
    pub(super) certificate: PathBuf,
    /// Also check that this file is the signed artifact
    #[arg(long, value_name = "FILE")]
    pub(super) artifact: Option<PathBuf>,
    /// Take the trusted maintainers, the quorum and the network from this rollout settings file
    #[arg(long, value_name = "CONFIG", conflicts_with_all = ["follow", "quorum", "network"])]
    pub(super) rollout: Option<PathBuf>,
    /// A trusted maintainer's public key (repeatable)
    #[arg(long, value_name = "KEY", value_parser = public_key, requires = "quorum")]
    pub(super) follow: Vec<PublicKey>,
    /// The signature quorum: how many of the maintainers must have signed
    #[arg(long, value_name = "N", requires = "network")]
    pub(super) quorum: Option<u32>,
    /// The network's name
    #[arg(long, value_name = "NAME", requires = "follow")]
    pub(super) network: Option<String>,
}

/// A parsed version with its original text, which other tools compare verbatim.
#[derive(Clone, Debug)]
pub(in crate::cli) struct VersionArg {
    pub(super) version: Version,
    pub(super) text: String,
}

/// A deadline: Unix time in seconds, or a duration from now.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) enum Deadline {
    At(u64),
    In(Duration),
}

fn relay_url(text: &str) -> Result<String, Failure> {
    relay::check_url(text).map(|()| text.to_owned()).map_err(Failure::usage)
}

fn moment(text: &str) -> Result<Deadline, Failure> {
    match text.parse() {
        Ok(1_000_000_000_000..10_000_000_000_000) => {
            Err(Failure::usage("this is a Unix time in milliseconds: drop the last three digits"))
        }
        Ok(seconds) => Ok(Deadline::At(seconds)),
        Err(_) if text.contains('-') => {
            let at_ms = date::parse(text, date::now_ms())
                .map_err(|error| Failure::usage(error.to_string()))?;
            Ok(Deadline::At(at_ms / 1_000))
        }
        Err(_) => parse_duration(text).map(Deadline::In).map_err(Failure::usage),
    }
}

fn version(text: &str) -> Result<Version, Failure> {
    Version::parse(text).map_err(|_| Failure::usage("not a semantic version, such as 1.2.0"))
}

fn typed(text: &str) -> Result<VersionArg, Failure> {
    Ok(VersionArg { version: version(text)?, text: text.to_owned() })
}

fn hash(text: &str) -> Result<Artifact, Failure> {
    let wrong = "not a SHA-256, which has 64 hexadecimal digits";
    Artifact::from_hex(text).ok_or_else(|| Failure::usage(wrong))
}

fn public_key(text: &str) -> Result<PublicKey, keys::KeyError> {
    keys::parse_public(text)
}
