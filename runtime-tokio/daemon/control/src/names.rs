//! Aliases for nodes and maintainers. An alias is shown next to the id, and a node's alias is
//! accepted in place of its id.
//!
//! ```text
//! .quorate/names/WHO     an alias, as text; WHO is a node's id or a maintainer's `npub`
//! ```

use std::collections::BTreeMap;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::store::Change;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::read::{Keys, Value};

use super::ids::{SURE_DIGITS, full_id};
use super::protocol::Failure;
use super::protocol::cluster::MemberRoleDoc;

pub(super) const NAMES: &str = ".quorate/names/";
/// Maximum length of an alias, in bytes.
const MAX_BYTES: usize = 64;

type Aliases = BTreeMap<String, String>;

/// Returns the aliases in use, keyed by node id or maintainer `npub`. Those of removed nodes are
/// free, and omitted.
pub async fn all(node: &Node) -> Result<BTreeMap<String, String>, Failure> {
    Ok(used_and_freed(node).await?.0)
}

/// Returns the changes that give `name` to `who`, and take it from any removed node.
pub(super) async fn assign(node: &Node, who: &str, name: &str) -> Result<Vec<Change>, Failure> {
    let (_, freed) = used_and_freed(node).await?;
    let key = |who: &str| format!("{NAMES}{who}").into();
    let former = freed.iter().filter(|(_, of)| *of == name);
    let deletes = former.map(|(other, _)| Change::Delete { key: key(other) });
    Ok(deletes.chain([Change::Put { key: key(who), value: name.to_owned().into() }]).collect())
}

/// Returns the aliases in use, and those of removed nodes.
async fn used_and_freed(node: &Node) -> Result<(Aliases, Aliases), Failure> {
    let mut used = stored(node).await?;
    if used.is_empty() {
        return Ok(Default::default());
    }
    let members = node.quick_status().await?.members;
    let removed = members.iter().filter(|member| member.state == State::Removed);
    let freed = removed.filter_map(|member| used.remove_entry(&member.node.to_string())).collect();
    Ok((used, freed))
}

async fn stored(node: &Node) -> Result<Aliases, Failure> {
    // Do not wait for the node to catch up: status output shows aliases, and must be available
    // before then.
    let snapshot = node.snapshot_at_once().await?;
    let keys = Keys { prefix: NAMES.as_bytes().to_vec(), ..Keys::default() };
    let (mut all, mut last) = (BTreeMap::new(), None::<Vec<u8>>);
    loop {
        let page = snapshot.page(&keys, last.as_deref()).await?;
        let Some(item) = page.last() else { return Ok(all) };
        last = Some(item.key.clone());
        for item in page {
            let who = std::str::from_utf8(&item.key[NAMES.len()..]);
            if let (Ok(who), Value::Register(name)) = (who, &item.value)
                && let Ok(name) = std::str::from_utf8(name)
                && validate(name).is_ok()
            {
                all.insert(who.to_owned(), name.to_owned());
            }
        }
    }
}

/// A member of the cluster, as service discovery shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    pub id: String,
    pub name: Option<String>,
    /// The member's peer-to-peer listen address, if this node knows it.
    pub address: Option<String>,
    pub votes: bool,
    pub is_leader: bool,
}

/// Returns the members of the cluster, according to this node's local state.
pub async fn members(node: &Node) -> Result<Vec<Member>, Failure> {
    let cluster = node.cluster().status().await;
    let cluster = cluster.map_err(|error| Failure::unreachable(error.to_string()))?;
    let (peers, _) = node.peers().await?;
    let names = all(node).await?;
    let members = cluster.members.iter().map(|member| {
        let address = if member.node == node.id() {
            node.address().map(str::to_owned)
        } else {
            peers.iter().find(|peer| peer.node == member.node).and_then(|peer| peer.address.clone())
        };
        let id = member.node.to_string();
        Member {
            name: names.get(&id).cloned(),
            id,
            address,
            votes: MemberRoleDoc::from(member.seat) != MemberRoleDoc::Learner,
            is_leader: cluster.leader == Some(member.node),
        }
    });
    Ok(members.collect())
}

/// Returns the node with the alias `name`, if there is one. A removed node answers to its alias
/// until another node takes it.
pub(super) async fn named(node: &Node, name: &str) -> Result<Option<NodeId>, Failure> {
    if validate(name).is_err() {
        return Ok(None);
    }
    let (used, freed) = used_and_freed(node).await?;
    let aliases = if used.values().any(|of| of == name) { used } else { freed };
    let found: Vec<NodeId> = aliases
        .into_iter()
        .filter(|(_, of)| of == name)
        .filter_map(|(who, _)| full_id(&who).ok())
        .collect();
    match found[..] {
        [] => Ok(None),
        [one] => Ok(Some(one)),
        _ => {
            let message = format!("{} nodes are named `{name}`: use a node id", found.len());
            Err(Failure::usage(message))
        }
    }
}

/// Checks that an alias is easy to type and cannot be mistaken for an id.
pub fn validate(name: &str) -> Result<(), Failure> {
    let letters = |char: char| char.is_alphanumeric() || "-_.".contains(char);
    let is_hex = name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let like_an_id = name.starts_with("npub") || (is_hex && name.len() >= SURE_DIGITS);
    if !name.is_empty() && name.len() <= MAX_BYTES && name.chars().all(letters) && !like_an_id {
        return Ok(());
    }
    let message = format!(
        "`{name}` is not a valid name: use letters, digits, `-`, `_` and `.`, at most {MAX_BYTES} \
         bytes, and nothing that looks like the first {SURE_DIGITS} digits of an id"
    );
    Err(Failure::usage(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_be_mistaken_for_an_id() {
        for good in ["ada", "beef", "db1.example", "Zoë", "node-7"] {
            assert!(validate(good).is_ok(), "{good}");
        }
        for bad in ["", "deadbeef", "12345678", "npub1x", "a b", "a\nb", "\u{202e}a"] {
            assert!(validate(bad).is_err(), "{bad}");
        }
    }
}
