//! `quorate reg watch`

use std::io::{self, Write};

use quorate_core::registry;
use quorate_runtime_tokio::node::cluster::{
    self, ClusterError, Error, Happened, Item, List, Query, Read, Refusal, WatchEnd, WatchUpdate,
};

use super::pages::send_keys;
use super::replies::held_by;
use crate::client::output::Stage;
use crate::client::text::{KEY_COLUMN, line};
use crate::cluster::{Call, is_shown, unexpected_reply};
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::protocol::cluster::{ChangeDoc, TargetDoc};

pub(super) const DECLARATION: Declaration =
    declare::<Watch>().commands(&[runs::<Arguments>("reg watch", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate reg watch config/",
    "# Resume a watch without missing a change",
    "quorate reg watch config/ --from 120",
    "# Follow the leader of an election",
    "quorate reg watch --name nightly",
];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watch {
    pub target: TargetDoc,
    pub from: Option<u64>,
}

impl Operation for Watch {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "watch";
    type Reply = ChangeDoc;

    fn properties(&self) -> Properties<'_> {
        read().on_any_registry()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ChangeDoc>) -> Result<(), Failure> {
        watch(&Call::new(context), self.target, self.from, replies).await
    }

    fn output(&self) -> OutputKind {
        OutputKind::Stream
    }
}

/// Sends the current state of the watched target, then each change. If `from` is given, sends
/// only the changes from that revision on.
async fn watch(
    call: &Call,
    target: TargetDoc,
    from: Option<u64>,
    replies: &Replies<ChangeDoc>,
) -> Result<(), Failure> {
    let from = match from {
        Some(from) => {
            check_revision_exists(call, from).await?;
            Some(from)
        }
        None => send_current(call, &target, replies).await?.map(|revision| revision + 1),
    };

    let prefix = match &target {
        TargetDoc::Prefix(prefix) => Some(prefix.0.clone()),
        _ => None,
    };
    let is_wanted = |change: &Happened| match (change, &prefix) {
        (Happened::Put(Item { key, .. }) | Happened::Deleted { key }, Some(prefix)) => {
            is_shown(key, prefix)
        }
        _ => true,
    };

    let result = call.cluster.watch(target.into(), from).await;
    let mut watch = result.map_err(|error| call.failed(&error))?;
    loop {
        match watch.next().await.map_err(|error| call.failed(&error))? {
            WatchUpdate::Began { from } => replies.send(ChangeDoc::Live { from }).await?,
            WatchUpdate::Changed { revision, changes } => {
                for change in changes.into_iter().filter(is_wanted) {
                    replies.send(ChangeDoc::at(revision, change)).await?;
                }
            }
            WatchUpdate::Compacted { oldest } => {
                let message = format!(
                    "the history before revision {oldest} is no longer available: it was \
                     compacted, or the cluster was recovered or restored, which may have \
                     undone changes that you saw. List again, then watch"
                );
                return Err(Failure::new(Code::Stale, message).with("oldest", oldest));
            }
            WatchUpdate::Ended(WatchEnd::NoData) => {
                let message = "this node stores no cluster data, so it cannot serve watches";
                return Err(Failure::refused(message));
            }
            WatchUpdate::Ended(WatchEnd::TooMany) => {
                let message = "this node has reached its limit of concurrent watches";
                return Err(Failure::refused(message));
            }
        }
    }
}

/// Fails if `from` is later than the next revision. A watch from such a revision would stay
/// silent indefinitely.
async fn check_revision_exists(call: &Call, from: u64) -> Result<(), Failure> {
    let applied = call.cluster.status().await.map_err(|error| call.failed(&error))?.applied;
    if from <= applied + 1 {
        return Ok(());
    }
    // This node may be behind, so confirm with a linearizable read.
    let read = call.cluster.get("any", Read::Linearizable).await;
    let (last, _) = read.map_err(|error| call.failed(&error))?;
    if from <= last + 1 {
        return Ok(());
    }
    let message = format!("revision {from} does not exist yet: the latest is {last}");
    Err(Failure::not_found(message).with("current", last))
}

/// Sends the current state of the watched target, and returns the revision at which it was
/// read. Changes made after the first page are also delivered by the watch.
async fn send_current(
    call: &Call,
    target: &TargetDoc,
    replies: &Replies<ChangeDoc>,
) -> Result<Option<u64>, Failure> {
    match target {
        TargetDoc::Key(key) => {
            let read = call.cluster.get(key.0.clone(), Read::Linearizable).await;
            let (revision, item) = read.map_err(|error| call.failed(&error))?;
            if let Some(item) = item {
                replies.send(ChangeDoc::Now(item.into())).await?;
            }
            Ok(Some(revision))
        }
        TargetDoc::Prefix(prefix) => {
            let list = List { prefix: prefix.0.clone().into(), ..List::default() };
            send_keys(call, list, u64::MAX, Read::Linearizable, replies, ChangeDoc::Now)
                .await
                .map(Some)
        }
        TargetDoc::Name(name) => {
            let query = Query::Name { name: name.0.clone().into() };
            let request = cluster::Request::Query { query, read: Read::Linearizable };
            match call.cluster.request(request).await {
                Ok(registry::Reply::Name { revision, name: view }) => {
                    let (name, holder) = (name.clone(), view.holder.map(Into::into));
                    replies.send(ChangeDoc::Name { revision, name, holder }).await?;
                    Ok(Some(revision))
                }
                Ok(_) => Err(unexpected_reply()),
                // The lock has no holder and no candidates. The watch reports any later change.
                Err(ClusterError::Refused(Error::Refused(Refusal::UnknownName))) => Ok(None),
                Err(error) => Err(call.failed(&error)),
            }
        }
        TargetDoc::Names(_) => Ok(None),
    }
}

impl Document for ChangeDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "change");
}

impl Show for ChangeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let mut one = |mark: char, revision: u64, key: &Blob, text: &str| {
            let row = format!("{mark} {revision:>8}  {:<KEY_COLUMN$} {text}", line(key));
            writeln!(out, "{}", row.trim_end())
        };
        match self {
            ChangeDoc::Now(item) => one(' ', item.mod_revision, &item.key, &line(&item.value)),
            ChangeDoc::Put { revision, item } => one('*', *revision, &item.key, &line(&item.value)),
            ChangeDoc::Deleted { revision, key } => one('-', *revision, key, ""),
            ChangeDoc::Name { revision, name, holder } => {
                one('*', *revision, name, &held_by(holder.as_ref()))
            }
            ChangeDoc::Live { from } => writeln!(out, "-- changes from revision {from} --"),
        }
    }

    fn stage(&self) -> Stage {
        match self {
            ChangeDoc::Now(_) => Stage::Initial,
            ChangeDoc::Live { .. } => Stage::Live,
            ChangeDoc::Put { .. } | ChangeDoc::Deleted { .. } | ChangeDoc::Name { .. } => {
                Stage::Other
            }
        }
    }
}

/// Print current values, then stream every change with its revision
#[derive(Debug, Args)]
struct Arguments {
    /// Watch keys with this prefix
    prefix: Option<Blob>,
    /// Watch a single key
    #[arg(long, conflicts_with = "prefix")]
    key: Option<Blob>,
    /// Watch the holder of this lock or election instead of keys
    #[arg(long, conflicts_with_all = ["prefix", "key"])]
    name: Option<Blob>,
    /// Print only changes, starting at this revision
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Wait for one change, print only that, and exit
    #[arg(long)]
    once: bool,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { prefix, key, name, from, once } = self;
        let target = match (key, name) {
            (Some(key), _) => TargetDoc::Key(key),
            (None, Some(name)) => TargetDoc::Name(name),
            (None, None) => TargetDoc::Prefix(prefix.unwrap_or_default()),
        };

        if once {
            client.out.end_after_a_change();
        }
        client.ask(Watch { target, from }).await
    }
}
