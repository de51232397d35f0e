//! Handles `quorate name`: lists, assigns and removes the aliases of nodes and maintainers.

use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::rollout::keys::{npub, parse_public};

use super::backup::take_over;
use super::failures::node_failure;
use super::handles::{NodeHandles, Replies, send};
use super::ids::full_id;
use super::names::{NAMES, all, assign, validate};
use super::nodes::{check_not_removed, resolve};
use super::protocol::{Failure, NameRequest, Reply};

pub(super) async fn answer(
    handles: &NodeHandles,
    request: NameRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    match request {
        NameRequest::List => {
            // Many commands ask this first.
            crate::stores::check_disk(handles).await?;
            for (who, name) in all(handles.first.as_ref().unwrap_or(&handles.node)).await? {
                send(replies, Reply::Name { who, name }).await?;
            }
            Ok(())
        }
        NameRequest::Give { who, name } => {
            let who = resolve_subject(&handles.node, &who).await?;
            validate(&name)?;
            if let Ok(id) = full_id(&who) {
                check_not_removed(&handles.node, id).await?;
            }
            for (other, of) in all(&handles.node).await? {
                if of == name && other != who && !take_over(handles, &other, &who).await? {
                    let message = format!("`{name}` is already the name of {other}");
                    return Err(Failure::refused(message));
                }
            }
            let changes = assign(&handles.node, &who, &name).await?;
            handles.node.write(changes).await?;
            send(replies, Reply::Name { who, name }).await
        }
        NameRequest::Take { who } => {
            let who = resolve_subject(&handles.node, &who).await?;
            let key = format!("{NAMES}{who}");
            handles.node.delete(key.as_bytes()).await.map(drop).map_err(node_failure)
        }
    }
}

async fn resolve_subject(node: &Node, who: &str) -> Result<String, Failure> {
    if who.starts_with("npub") {
        let wrong = |error: quorate_runtime_tokio::rollout::keys::KeyError| {
            Failure::usage(error.to_string())
        };
        return parse_public(who).map(|key| npub(&key)).map_err(wrong);
    }
    resolve(node, who).await.map(|id| id.to_string())
}
