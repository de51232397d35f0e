//! Handles `quorate name`: lists, assigns and removes the aliases of nodes and maintainers.

use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::rollout::keys::{npub, parse_public};

use super::backup::take_over;
use super::failures::node_failure;
use super::handles::{Hosted, Replies, send};
use super::ids::full_id;
use super::names::{NAMES, all, assign, validate};
use super::nodes::{check_not_removed, resolve};
use super::protocol::{Failure, NameAsk, Reply};

pub(super) async fn answer(
    hosted: &Hosted,
    request: NameAsk,
    replies: &Replies,
) -> Result<(), Failure> {
    match request {
        NameAsk::List => {
            // Many commands ask this first.
            crate::stores::check_disk(hosted).await?;
            for (who, name) in all(hosted.first.as_ref().unwrap_or(&hosted.node)).await? {
                send(replies, Reply::Name { who, name }).await?;
            }
            Ok(())
        }
        NameAsk::Give { who, name } => {
            let who = resolve_subject(&hosted.node, &who).await?;
            validate(&name)?;
            if let Ok(id) = full_id(&who) {
                check_not_removed(&hosted.node, id).await?;
            }
            for (other, of) in all(&hosted.node).await? {
                if of == name && other != who && !take_over(hosted, &other, &who).await? {
                    let message = format!("`{name}` is already the name of {other}");
                    return Err(Failure::refused(message));
                }
            }
            let changes = assign(&hosted.node, &who, &name).await?;
            hosted.node.write(changes).await?;
            send(replies, Reply::Name { who, name }).await
        }
        NameAsk::Take { who } => {
            let who = resolve_subject(&hosted.node, &who).await?;
            let key = format!("{NAMES}{who}");
            hosted.node.delete(key.as_bytes()).await.map(drop).map_err(node_failure)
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
