//! `quorate batch`: several changes to a store, made atomically.

use std::path::Path;

use bytes::Bytes;
use quorate_core::store::Change;

use crate::client::input;
use crate::client::quoting::split;
use crate::declaration::prelude::*;
use crate::protocol::{BatchChange, WrittenDoc};
use crate::writing::write;

/// Maximum size of the changes on standard input, in bytes.
const MAX_INPUT_BYTES: u64 = 8 << 20;

pub(super) const DECLARATION: Declaration = declare::<Batch>()
    .commands(&[runs::<BatchArgs>("batch", EXAMPLES).store(StoreOption::Selects)]);

const EXAMPLES: &[&str] = &[
    "quorate batch 'put order/7 paid' 'delete cart/7' 'counter add orders 1'",
    "quorate batch - < changes.txt",
];

/// Makes all of the changes in one entry, or none.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    pub changes: Vec<BatchChange>,
}

impl Batch {
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        self.changes.into_iter().map(store_change).collect()
    }
}

impl Operation for Batch {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "batch";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        replies.send(write(context.handles, self.into_changes()).await?).await
    }
}

fn store_change(change: BatchChange) -> Change {
    let key = Bytes::from(change.key().0.clone());
    match change {
        BatchChange::Put { value, .. } => Change::Put { key, value: value.0.into() },
        BatchChange::Delete { .. } => Change::Delete { key },
        BatchChange::CounterAdd { delta, .. } => Change::Add { key, delta },
        BatchChange::SetAdd { member, .. } => Change::SetAdd { key, member: member.0.into() },
        BatchChange::SetRemove { member, .. } => Change::SetRemove { key, member: member.0.into() },
    }
}

/// Change several keys atomically: every node sees all of the changes or none
#[derive(Debug, Args)]
struct BatchArgs {
    /// A `put`, `delete`, `counter add`, `set add` or `set remove` command; `-` reads one per
    /// line from standard input, where JSON objects are accepted too
    #[arg(value_name = "CHANGE", required = true)]
    changes: Vec<String>,
}

impl Command for BatchArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(parse_all(self.changes)?).await
    }
}

/// Returns the batch of these changes. A single `-` reads them from standard input.
fn parse_all(mut lines: Vec<String>) -> Result<Batch, Failure> {
    if lines == ["-"] {
        let text = String::from_utf8(input::read(Path::new("-"), MAX_INPUT_BYTES)?);
        let text = text.map_err(|_| Failure::usage("standard input is not UTF-8"))?;
        lines = text.trim_start_matches('\u{feff}').lines().map(str::to_owned).collect();
    }

    let parse = |(line, number): (&String, usize)| {
        parse(line)
            .map_err(|why| Failure::usage(format!("change {number}: {why}; nothing was written")))
    };
    let lines = lines.iter().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    Ok(Batch { changes: lines.map(parse).collect::<Result<_, _>>()? })
}

fn parse(line: &str) -> Result<BatchChange, Failure> {
    if line.trim_start().starts_with('{') {
        return serde_json::from_str(line).map_err(|error| Failure::usage(error.to_string()));
    }

    let words = split(line)?;
    let blob = |word: &str| Blob::from(word.as_bytes());
    Ok(match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["put", key, value] => BatchChange::Put { key: blob(key), value: blob(value) },
        ["delete", key] => BatchChange::Delete { key: blob(key) },
        ["counter", "add", key, delta] => {
            let delta = delta
                .parse()
                .map_err(|_| Failure::usage(format!("`{delta}` is not a whole number")))?;
            BatchChange::CounterAdd { key: blob(key), delta }
        }
        ["set", "add", key, member] => BatchChange::SetAdd { key: blob(key), member: blob(member) },
        ["set", "remove", key, member] => {
            BatchChange::SetRemove { key: blob(key), member: blob(member) }
        }
        _ => {
            return Err(Failure::usage(
                "expected `put KEY VALUE`, `delete KEY`, `counter add KEY N`, `set add KEY \
                        MEMBER` or `set remove KEY MEMBER`, quoted as one argument",
            ));
        }
    })
}
