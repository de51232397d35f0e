//! `quorate key revoke`

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_runtime_tokio::keys::file::{KeyFile, KeyFileError};
use tokio::time::{Instant, sleep};

use super::change::{SWITCH_POLL, SWITCH_WAIT, check_is_main_store, failure};
use super::decision::DecisionDoc;
use crate::client::input::{self, parse_point_in_time};
use crate::client::text::utc;
use crate::declaration::prelude::*;
use crate::failures::node_failure;
use crate::handles::{NodeHandles, blocking};
use crate::joining::expulsion;
use crate::keys::file_failure;
use crate::nodes::resolve_strictly;
use crate::operations::mesh::{RemovedDoc, remove};
use crate::protocol::properties::Confirmation;
use crate::stores::{Store, visit_all};
use crate::token;

/// Maximum size of a key file, in bytes.
const MAX_KEY_FILE_BYTES: u64 = 64 << 10;

pub(super) const DECLARATION: Declaration = declare::<Revoke>()
    .commands(&[runs::<RevokeArgs>("key revoke", &["quorate key revoke laptop --since 2h"])])
    .routes(&[put("/v1/node-keys/revoked/{node}", "revokeNodeKey", Permission::Owner)
        .summary("Revoke another member's key")
        .sends(from_body)
        .confirmed()
        .accepts(of::<RevokeKey>)]);

/// Revokes another member's key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Revoke {
    node: String,
    /// The time after which the node's entries are discarded as well.
    since_ms: Option<u64>,
    /// The contents of a copy of the node's key file.
    key_file: Option<Blob>,
}

impl Operation for Revoke {
    const FAMILY: Family = Family::Key;
    const NAME: &str = "revoke";
    type Reply = Revocation;

    fn properties(&self) -> Properties<'_> {
        let question =
            "Revoke the key of {}? It cannot connect or write until a new key is approved.";
        let confirmation = Confirmation::AboutId(question, &self.node);
        store_write().audited("revoke node key", &self.node).confirmed(confirmation)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<Revocation>) -> Result<(), Failure> {
        let (handles, Revoke { node, since_ms, key_file }) = (context.handles, self);
        check_is_main_store(handles)?;
        let of = resolve_strictly(&handles.node, &node).await?;

        // Without the founder nobody could approve a new key, so revoking one that it invited is a removal.
        if since_ms.is_none()
            && key_file.is_none()
            && has_lost_founder(handles).await?
            && expulsion::plan(handles, of).await?.is_some()
        {
            return replies.send(remove(handles, &node, false).await?).await;
        }

        let stolen = unlock(handles, key_file).await?;
        let decision = revoke(handles, of, since_ms.map(WallTime), stolen).await?;
        replies.send(RevokedDoc(decision)).await
    }
}

async fn revoke(
    handles: &NodeHandles,
    of: NodeId,
    since: Option<WallTime>,
    stolen: Option<Identity>,
) -> Result<DecisionDoc, Failure> {
    let tokens = match since {
        Some(_) => tokens_by_store(handles).await?,
        None => BTreeMap::new(),
    };
    let revoked = handles.node.revoke_key(of, since, stolen).await;
    let mut decision = DecisionDoc::new(of, &revoked.map_err(|error| failure(handles, error))?);

    if decision.in_effect && !tokens.is_empty() {
        keep_tokens_revoked(handles, of, &tokens).await?;
    }
    if let Some(since) = since {
        decision.kept_until_ms = final_writes(handles, of, since).await?;
    }
    Ok(decision)
}

/// Returns whether the founder of the mesh has been removed.
async fn has_lost_founder(handles: &NodeHandles) -> Result<bool, Failure> {
    let members = handles.node.quick_status().await?.members;
    Ok(members
        .iter()
        .any(|member| member.invited_by == member.node && member.state == State::Removed))
}

/// Returns the stores in which pruning has made writes of `node` after `since` final, each with the
/// time of the last one.
async fn final_writes(
    handles: &NodeHandles,
    node: NodeId,
    since: WallTime,
) -> Result<BTreeMap<String, u64>, Failure> {
    let read = |store: Store| async move {
        store.handles.node.final_after(node, since).await.map_err(node_failure)
    };
    let mut kept = BTreeMap::new();
    for (store, last) in visit_all(handles, read).await? {
        match last {
            Ok(last) => kept.extend(last.map(|last| (store, last.0))),
            Err(Failure { message, .. }) => {
                tracing::warn!(store, message, "pruned writes of the revoked key may remain");
            }
        }
    }
    Ok(kept)
}

/// The ids of each store's tokens, by the name of a secondary store.
type Tokens = BTreeMap<Option<String>, BTreeSet<String>>;

/// Omits the stores that cannot be read, since those must not prevent a revocation.
async fn tokens_by_store(handles: &NodeHandles) -> Result<Tokens, Failure> {
    let list = |store: Store| async move {
        Ok((
            store.declared.as_ref().map(|it| it.name.clone()),
            token::ids(&store.handles.node).await?,
        ))
    };
    Ok(visit_all(handles, list).await?.into_iter().filter_map(|(_, listed)| listed.ok()).collect())
}

/// Repeats the revocations of tokens that were among the discarded writes of `revoked`.
async fn keep_tokens_revoked(
    handles: &NodeHandles,
    revoked: NodeId,
    tokens: &Tokens,
) -> Result<(), Failure> {
    let repeat = |store: Store| async move {
        let Some(valid) = tokens.get(&store.declared.as_ref().map(|it| it.name.clone())) else {
            return Ok(());
        };
        // A secondary store follows the main one after a moment.
        let until = Instant::now() + SWITCH_WAIT;
        while handles.running
            && Instant::now() < until
            && store.handles.node.standing(revoked).await? == Some(State::Active)
        {
            sleep(SWITCH_POLL).await;
        }
        token::revoke_again(&store.handles, valid).await
    };
    for (store, repeated) in visit_all(handles, repeat).await? {
        if let Err(Failure { message, .. }) = repeated {
            tracing::warn!(
                store,
                message,
                "revoked tokens may be valid again: review `token list`"
            );
        }
    }
    Ok(())
}

async fn unlock(
    handles: &NodeHandles,
    key_file: Option<Blob>,
) -> Result<Option<Identity>, Failure> {
    let Some(Blob(bytes)) = key_file else { return Ok(None) };
    let file =
        KeyFile::decode(&bytes).ok_or_else(|| file_failure(&KeyFileError::Corrupt(bytes.len())))?;
    let data = handles.data.clone();
    let unlocked = blocking(move || Ok(file.unlock(&data))).await;
    let unlocked = unlocked.map_err(|error| Failure::failed(error.to_string()))?;
    Ok(Some(unlocked.map_err(|error| file_failure(&error))?.0))
}

one_of! {
    enum Revocation {
        Revoked(RevokedDoc),
        Removed(RemovedDoc),
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
struct RevokedDoc(DecisionDoc);

impl Document for RevokedDoc {
    const TAGS: Tags<'static> = Tags::answer("key", "revoked");
}

impl Show for RevokedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let next = "Its earlier access tokens stay valid, and `--since` also undoes its removals of members: review `quorate status`, and `quorate token list` in each store. Archived stores keep all of its writes. To let it return, run `quorate key rotate --window 0s` there, and `quorate key approve` here";
        self.0.print(out, "revoked the key of", next)?;

        self.0.kept_until_ms.iter().try_for_each(|(store, until_ms)| {
            out.print_note(&format!(
                "warning: its writes to the store `{store}` up to {} remain, because pruning \
                 has made them final. Review the values, and correct them or restore a backup",
                utc(*until_ms)
            ))
        })
    }
}

/// Revoke another member's key, so that it can neither connect nor write
///
/// Run it on a member nearer the founder. For the founder, run it on a majority of the members
/// that the founder invited. The node returns with `key rotate` there, and `key approve` here.
#[derive(Args)]
struct RevokeArgs {
    /// The member's id, name or id prefix
    #[arg(value_name = "NODE")]
    node: String,
    /// Also discard what it wrote after this time, such as 2h or "2026-12-21 14:30" (UTC)
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
    since: Option<u64>,
    /// A copy of the founder's identity.key, which is needed to discard its writes
    #[arg(long, value_name = "FILE")]
    with_key: Option<PathBuf>,
}

impl Command for RevokeArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let RevokeArgs { node, since, with_key } = self;
        let key_file = with_key.map(|file| input::read(&file, MAX_KEY_FILE_BYTES)).transpose()?;
        client.ask(Revoke { node, since_ms: since, key_file: key_file.map(Blob) }).await
    }
}

/// The revocation of a member's key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RevokeKey {
    /// The time after which its writes are discarded, in milliseconds since the Unix epoch.
    since_ms: Option<u64>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let RevokeKey { since_ms } = input.body()?;
    Ok(Revoke { node: input.segment, since_ms, key_file: None }.into())
}
