//! `quorate reg watch-range`

use std::io::{self, Write};
use std::time::Duration;

use quorate_runtime_tokio::node::cluster::kv;
use tokio::time::timeout;

use super::options::KeysArgs;
use crate::client::text::{KEY_COLUMN, line};
use crate::cluster::Call;
use crate::cluster::external::NO_RANGES;
use crate::declaration::prelude::*;
use crate::protocol::cluster::KeyDoc;
use crate::protocol::properties::Resources;
use crate::protocol::ranges::KeysDoc;

pub(super) const DECLARATION: Declaration = declare::<WatchRange>()
    .commands(&[runs::<Arguments>(
        "reg watch-range",
        &["quorate reg watch-range jobs/ --from 120"],
    )])
    .routes(&[get("/v1/registry/range/watch", "watchRegistryRange", Permission::Read)
        .summary("Stream a range's changes with their previous values, and its progress")
        .streams(from_query)
        .query(&[
            ("prefix", "Include only keys that start with this prefix"),
            ("start", "Include only keys from this one on"),
            ("end", "Include only keys before this one"),
            ("from", "Start at this revision, rather than with the next change"),
        ])]);

/// Time without changes after which a watch reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Streams the changes of a range with the values that they replaced, and reports progress while
/// there are none.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WatchRange {
    keys: KeysDoc,
    from: Option<u64>,
}

impl Operation for WatchRange {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "watch_range";
    type Reply = Update;

    fn properties(&self) -> Properties<'_> {
        read().on_own_registry(NO_RANGES).naming(Resources::range(&self.keys))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<Update>) -> Result<(), Failure> {
        let WatchRange { keys, from } = self;
        let call = Call::new(context);
        let wanted = kv::Watch { from, previous: true, ..kv::Watch::new(keys.try_into()?) };
        let mut watch =
            call.cluster.watch_range(wanted).await.map_err(|error| call.kv_failed(error))?;
        watch.request_progress();

        loop {
            let Ok(update) = timeout(PROGRESS_INTERVAL, watch.next()).await else {
                watch.request_progress();
                continue;
            };
            match update.map_err(|error| call.kv_failed(error))? {
                kv::Update::Events { events, .. } => {
                    for kv::KeyEvent { revision, key, item, previous, .. } in events {
                        let (key, item, previous) =
                            (Blob(key.to_vec()), item.map(Into::into), previous.map(Into::into));
                        replies.send(RangeChangeDoc { revision, key, item, previous }).await?;
                    }
                }
                kv::Update::Compacted { oldest, .. } => {
                    return Err(call.kv_failed(kv::Error::Compacted { oldest }));
                }
                kv::Update::Progress { revision, .. } => {
                    replies.send(ProgressDoc { revision }).await?;
                }
                _ => {}
            }
        }
    }

    fn output(&self) -> OutputKind {
        OutputKind::Stream
    }
}

one_of! {
    enum Update {
        Change(RangeChangeDoc),
        Progress(ProgressDoc),
    }
}

/// A change of a watched range. `item` is absent if the key was deleted, and `previous` if
/// it was created.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RangeChange")]
struct RangeChangeDoc {
    revision: u64,
    key: Blob,
    item: Option<KeyDoc>,
    previous: Option<KeyDoc>,
}

impl Document for RangeChangeDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "range_change");

    fn value_bytes(&self) -> usize {
        self.item.iter().chain(&self.previous).map(|it| it.value.0.len()).sum()
    }
}

impl Show for RangeChangeDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let RangeChangeDoc { revision, key, item, previous } = self;
        let value = item.as_ref().map_or_default(|it| line(&it.value));
        let previous =
            previous.as_ref().map_or_default(|it| format!("  (was {})", line(&it.value)));
        let mark = if item.is_some() { '*' } else { '-' };
        writeln!(out, "{mark} {revision:>8}  {:<KEY_COLUMN$} {value}{previous}", line(key))
    }
}

/// All changes of a watched range up to this revision have been delivered.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RangeProgress")]
struct ProgressDoc {
    revision: u64,
}

impl Document for ProgressDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "progress");
}

impl Show for ProgressDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "-- complete up to revision {} --", self.revision)
    }
}

/// Stream the changes of a range with the values that they replaced
#[derive(Debug, Args)]
struct Arguments {
    #[command(flatten)]
    keys: KeysArgs,
    /// Start at this revision, rather than with the next change
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(WatchRange { keys: self.keys.into(), from: self.from }).await
    }
}

#[derive(Deserialize)]
struct Watched {
    prefix: Option<String>,
    start: Option<String>,
    end: Option<String>,
    from: Option<u64>,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let Watched { prefix, start, end, from } = input.query()?;
    let [prefix, start, end] = [prefix, start, end].map(|key| key.map(|key| Blob(key.into())));
    Ok(WatchRange { keys: KeysDoc { prefix, start, end }, from }.into())
}
