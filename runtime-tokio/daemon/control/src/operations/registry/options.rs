//! The options that several `quorate reg` commands have.

use clap::Args;

use super::syntax;
use crate::protocol::Blob;
use crate::protocol::cluster::{FenceDoc, ReadDoc};
use crate::protocol::ranges::KeysDoc;

/// The `--fence` option of a write.
#[derive(Debug, Args)]
pub(super) struct FenceArg {
    /// Apply only if TOKEN is the current fencing token of the lock NAME
    #[arg(long, value_name = "NAME:TOKEN", value_parser = syntax::fence)]
    fence: Option<FenceDoc>,
}

impl From<FenceArg> for Option<FenceDoc> {
    fn from(option: FenceArg) -> Option<FenceDoc> {
        option.fence
    }
}

/// Options shared by `reg put` and `reg cas`.
#[derive(Debug, Args)]
pub(super) struct WriteArgs {
    /// Attach the key to this lease, so that it is deleted when the lease ends
    #[arg(long, value_name = "LEASE")]
    pub(super) lease: Option<u64>,
    #[command(flatten)]
    pub(super) fence: FenceArg,
}

/// Options that select the consistency of a read. The default is linearizable.
#[derive(Debug, Args)]
pub(super) struct ReadArgs {
    /// Read this node's replica, which may be stale; works without a quorum
    #[arg(long)]
    local: bool,
    /// Read under the leader's lease. Faster, and linearizable as long as clock rates differ by at
    /// most 5%, which a paused virtual machine can violate
    #[arg(long, conflicts_with = "local")]
    by_lease: bool,
}

impl From<ReadArgs> for ReadDoc {
    fn from(ReadArgs { local, by_lease }: ReadArgs) -> ReadDoc {
        match (local, by_lease) {
            (true, _) => ReadDoc::Local,
            (_, true) => ReadDoc::ByLease,
            _ => ReadDoc::Linearizable,
        }
    }
}

/// A range of keys. Quorate's own keys are never part of one.
#[derive(Debug, Args)]
pub(super) struct KeysArgs {
    /// Only keys with this prefix
    prefix: Option<Blob>,
    /// Only keys from this one on
    #[arg(long, value_name = "KEY")]
    start: Option<Blob>,
    /// Only keys before this one
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    end: Option<Blob>,
}

impl From<KeysArgs> for KeysDoc {
    fn from(KeysArgs { prefix, start, end }: KeysArgs) -> KeysDoc {
        KeysDoc { prefix, start, end }
    }
}
