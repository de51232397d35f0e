//! `quorate key rotate`

use std::io::{self, Write};
use std::time::Duration;

use quorate_core::apps::values::Span;
use quorate_runtime_tokio::node::keys::DEFAULT_WINDOW;
use tokio::time::{Instant, sleep};

use super::change::{SWITCH_POLL, SWITCH_WAIT, check_is_main_store, failure};
use crate::client::input::parse_millis;
use crate::client::text::utc;
use crate::declaration::prelude::*;
use crate::key_status::own_key;
use crate::keys::pending_stores;
use crate::protocol::key::KeyDoc;

pub(super) const DECLARATION: Declaration = declare::<Rotate>()
    .commands(&[runs::<Rotate>("key rotate", EXAMPLES)])
    .routes(&[post("/v1/node-keys/rotate", "rotateNodeKey", Permission::Owner)
        .summary("Replace this node's key")
        .sends(from_body)
        .accepts(of::<RotateKey>)]);

const EXAMPLES: &[&str] = &[
    "quorate key rotate",
    "# The key was stolen: have peers refuse it at once",
    "quorate key rotate --window 0s",
];

/// Replace this node's key; it keeps its id, its stores, its vote and its leases
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rotate {
    /// How long peers still accept the old key; use 0s if it was stolen
    #[arg(long = "window", value_name = "TIME", default_value = "10m", value_parser = parse_window)]
    window_ms: u64,
}

fn parse_window(text: &str) -> Result<u64, String> {
    match text.trim_end_matches(['m', 's', 'h', 'd']) {
        "0" => Ok(0),
        _ => parse_millis(text),
    }
}

impl Operation for Rotate {
    const FAMILY: Family = Family::Key;
    const NAME: &str = "rotate";
    type Reply = RotatedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("rotate node key", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RotatedDoc>) -> Result<(), Failure> {
        let handles = context.handles;
        check_is_main_store(handles)?;

        let rotated = handles.node.rotate_key(Duration::from_millis(self.window_ms)).await;
        let newest = rotated.map_err(|error| failure(handles, error))?.newest();
        let needs_approval = handles.node.current_key().await?.is_none();

        let until = Instant::now() + SWITCH_WAIT;
        let mut pending = pending_stores(handles, newest).await?;
        while handles.running && !needs_approval && !pending.is_empty() && Instant::now() < until {
            sleep(SWITCH_POLL).await;
            pending = pending_stores(handles, newest).await?;
        }

        let own = own_key(&handles.node.key_status().await?);
        replies.send(RotatedDoc { own, needs_approval, pending_stores: pending }).await
    }
}

/// The result of a rotation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct RotatedDoc {
    own: KeyDoc,
    /// Whether the node is known to need an approval of the key before it can write.
    needs_approval: bool,
    /// The stores that have not switched to the key yet. They do so without a further request.
    pending_stores: Vec<String>,
}

impl Document for RotatedDoc {
    const TAGS: Tags<'static> = Tags::answer("key", "rotated");
}

impl Show for RotatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let RotatedDoc { own, needs_approval, pending_stores } = self;
        writeln!(out, "the new key is {}", own.key)?;
        match own.previous_until_ms {
            Some(until_ms) => writeln!(out, "peers accept the old one until {}", utc(until_ms))?,
            None => writeln!(out, "peers refuse the old one as soon as they learn of this")?,
        }

        if !pending_stores.is_empty() && !needs_approval {
            writeln!(
                out,
                "these stores switch to it once they accept writes: {}",
                pending_stores.join(", ")
            )?;
        }

        if let Some(request) =
            own.request.as_ref().filter(|_| *needs_approval || own.previous_until_ms.is_none())
        {
            let when =
                if *needs_approval { "to write again" } else { "if the old key was revoked" };
            writeln!(
                out,
                "{when}, run this on a member nearer the founder:\n  quorate key approve {request}"
            )?;
        }
        writeln!(
            out,
            "replace your copies of identity.key: peers refuse a node that starts from the old file"
        )
    }
}

impl Command for Rotate {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(self).await
    }

    fn scope(&self) -> Scope {
        Scope::OneNode
    }
}

/// A rotation of this node's key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RotateKey {
    /// How long peers still accept the old key; 10 minutes by default.
    window: Option<Span>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let RotateKey { window } = input.body()?;
    Ok(Rotate { window_ms: window.map_or(DEFAULT_WINDOW.as_millis() as u64, |it| it.0) }.into())
}
