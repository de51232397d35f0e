//! `quorate reg cas`

use std::ffi::OsString;

use bytes::Bytes;
use quorate_core::registry;
use quorate_core::registry::kv::MAX_VALUE_BYTES;
use quorate_runtime_tokio::node::cluster::{Compare, Op, Outcome, Relation, Subject};

use super::options::WriteArgs;
use super::replies::WrittenDoc;
use crate::client::input::value_or_stdin;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::Code;
use crate::protocol::cluster::FenceDoc;
use crate::protocol::properties::KeyChange;

pub(super) const DECLARATION: Declaration = declare::<Cas>()
    .commands(&[runs::<Arguments>("reg cas", &["quorate reg cas config/mode active standby"])]);

/// Maximum number of characters of a value quoted in an error message.
const MAX_QUOTED_CHARS: usize = 60;

/// Compare-and-set: writes `value` only if the key's current value is `expected`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Cas {
    key: Blob,
    expected: Blob,
    value: Blob,
    lease: Option<u64>,
    fence: Option<FenceDoc>,
}

impl Operation for Cas {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "cas";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_any_registry().of_key(&self.key, KeyChange::Set)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        let Cas { key, expected, value, lease, fence } = self;
        let call = Call::new(context).about(&key).fenced(fence.as_ref());

        let (key, subject) = (Bytes::from(key.0), Subject::Value(expected.0.into()));
        let txn = registry::Command::Txn {
            compare: vec![Compare { key: key.clone(), subject, relation: Relation::Equal }],
            then: vec![Op::Put { key: key.clone(), value: value.0.into(), lease }],
            otherwise: vec![Op::Get { key: key.clone() }],
            fence: fence.map(Into::into),
        };
        replies.send(written(&key, call.change(txn).await?)?).await
    }
}

/// Returns the transaction's write, or a failure that reports the current value.
fn written(key: &Bytes, reply: registry::Reply) -> Result<WrittenDoc, Failure> {
    let registry::Reply::Txn { revision, held, mut outcomes } = reply else {
        return Err(unexpected_reply());
    };
    let key = String::from_utf8_lossy(key);
    match (held, outcomes.pop()) {
        (true, Some(Outcome::Put { version })) => Ok(WrittenDoc { revision, version }),
        (false, Some(Outcome::Got(Some(item)))) => {
            let value: String =
                String::from_utf8_lossy(&item.value).chars().take(MAX_QUOTED_CHARS).collect();
            let current = item.mod_revision;
            let message = format!(
                "`{key}` has a different value: `{}`, revision {current}",
                value.escape_debug()
            );
            Err(Failure::new(Code::Stale, message).with("current", current))
        }
        (false, _) => {
            let message = format!("`{key}` does not exist");
            Err(Failure::new(Code::Stale, message).with("current", 0))
        }
        (true, _) => Err(unexpected_reply()),
    }
}

/// Compare and swap: set a key only if it has the expected value, and print the new revision
#[derive(Debug, Args)]
struct Arguments {
    /// The key to set
    key: Blob,
    /// The value that the key must currently have
    #[arg(allow_negative_numbers = true)]
    expected: Blob,
    /// The new value; `-` reads standard input
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    #[command(flatten)]
    with: WriteArgs,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { key, expected, value, with, limit } = self;
        let value = value_or_stdin(value, MAX_VALUE_BYTES)?;
        let cas = Cas { key, expected, value, lease: with.lease, fence: with.fence.into() };
        client.ask(Request::within(limit.timeout, cas)).await
    }
}
