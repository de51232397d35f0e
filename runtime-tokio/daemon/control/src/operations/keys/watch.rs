//! `quorate watch`

use std::io::{self, Write};

use quorate_core::watch;
use quorate_runtime_tokio::node::watch::{Update, WatchError};

use super::print::value_line;
use crate::client::output::Stage;
use crate::client::text::{KEY_COLUMN, line};
use crate::declaration::prelude::*;
use crate::failures::node_failure;
use crate::protocol::UpdateDoc;
use crate::reading::check_complete;
use crate::token::is_listed;

pub(super) const DECLARATION: Declaration = declare::<Watch>()
    .commands(&[runs::<WatchArgs>("watch", EXAMPLES).store(StoreOption::Selects)]);

const EXAMPLES: &[&str] = &[
    "quorate watch config/",
    "quorate watch --glob 'users/*/email'",
    "# Block until one key changes",
    "quorate watch --key colour --once",
];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watch {
    pub pattern: Pattern,
}

/// Which keys to watch.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pattern {
    Key(Blob),
    Prefix(Blob),
    Glob(Blob),
}

impl Operation for Watch {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "watch";
    type Reply = UpdateDoc;

    fn properties(&self) -> Properties<'_> {
        read().online()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<UpdateDoc>) -> Result<(), Failure> {
        let pattern = match self.pattern {
            Pattern::Key(key) => watch::Pattern::Key(key.0.into()),
            Pattern::Prefix(prefix) => watch::Pattern::Prefix(prefix.0.into()),
            Pattern::Glob(glob) => watch::Pattern::Glob(glob.0.into()),
        };
        let prefix = pattern.prefix().to_vec();

        check_complete(&context.handles.node).await?;
        let mut watcher = context.handles.node.watch(pattern).await?;
        loop {
            let update = watcher.next().await.map_err(|error| match error {
                WatchError::TooMany => Failure::refused(error.to_string()),
                WatchError::Node(error) => node_failure(error),
            })?;
            let key = match &update {
                Update::Now(item) => Some(&item.key),
                Update::Changed { key, .. } => Some(key),
                Update::Live | Update::Lagged => None,
            };
            if key.is_none_or(|key| is_listed(key, &prefix)) {
                replies.send(UpdateDoc::from(update)).await?;
            }
        }
    }

    fn output(&self) -> OutputKind {
        OutputKind::Stream
    }
}

impl Document for UpdateDoc {
    const TAGS: Tags<'static> = Tags::reply("update");
}

impl Show for UpdateDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let (mark, item) = match self {
            UpdateDoc::Now(item) => (' ', item),
            UpdateDoc::Changed(item) => ('*', item),
            UpdateDoc::Live => return writeln!(out, "-- live changes follow --"),
            UpdateDoc::Deleted { key } => return writeln!(out, "- {}", line(key)),
            UpdateDoc::Lagged => {
                return writeln!(
                    out,
                    "-- the watch fell behind and changes were dropped; the current state follows --"
                );
            }
        };

        let conflict = if item.conflict { "  (conflict)" } else { "" };
        let key = line(&item.key);
        writeln!(out, "{mark} {key:<KEY_COLUMN$} {}{conflict}", value_line(&item.value))
    }

    fn stage(&self) -> Stage {
        match self {
            UpdateDoc::Now(_) => Stage::Initial,
            UpdateDoc::Live => Stage::Live,
            UpdateDoc::Changed(_) | UpdateDoc::Deleted { .. } | UpdateDoc::Lagged => Stage::Other,
        }
    }
}

/// Print current values, then stream every change
#[derive(Debug, Args)]
struct WatchArgs {
    /// Watch keys with this prefix
    prefix: Option<Blob>,
    /// Watch a single key
    #[arg(long, conflicts_with_all = ["prefix", "glob"])]
    key: Option<Blob>,
    /// Watch keys that match this pattern: `*` matches any bytes, `?` one byte, `\*` a literal
    /// star
    #[arg(long, conflicts_with = "prefix")]
    glob: Option<Blob>,
    /// Wait for one change, print only that, and exit
    #[arg(long)]
    once: bool,
}

impl Command for WatchArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        if self.once {
            client.out.end_after_a_change();
        }

        let pattern = match (self.key, self.glob) {
            (Some(key), _) => Pattern::Key(key),
            (None, Some(glob)) => Pattern::Glob(glob),
            (None, None) => Pattern::Prefix(self.prefix.unwrap_or_default()),
        };
        client.ask(Watch { pattern }).await
    }
}
