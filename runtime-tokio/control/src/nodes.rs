//! Which node is meant by an id, or by its first digits.

use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::Node;
use tokio::time::{Instant, sleep};

use super::failures::node_failure;
use super::ids::{full_id, is_sure};
use super::names::named;
use super::protocol::{Code, Failure};

/// Who was invited elsewhere is known here after so long,
const INVITED: Duration = Duration::from_secs(2);
/// and is looked for this often.
const LOOK: Duration = Duration::from_millis(50);

/// The node whose id is, or begins with, `text`.
pub(super) async fn resolve(node: &Node, text: &str) -> Result<NodeId, Failure> {
    if let Ok(id) = full_id(text) {
        return Ok(id);
    }
    if let Some(id) = named(node, text).await? {
        return Ok(id);
    }
    let found = node.find(text).await.map_err(node_failure)?;
    match found[..] {
        [one] => Ok(one),
        [] => {
            let message = format!(
                "no known node has the name `{text}`, or an id that begins so; `quorate status` lists them, and \
                 `quorate name NODE-ID NAME` gives a node a name"
            );
            Err(Failure::new(Code::NotFound, message))
        }
        _ => {
            let message =
                format!("the ids of {} nodes begin with `{text}`: give more digits", found.len());
            Err(Failure::new(Code::Usage, message))
        }
    }
}

/// The same, where something is taken away from it: a slip of the finger is not enough.
pub(super) async fn resolve_surely(node: &Node, text: &str) -> Result<NodeId, Failure> {
    let id = resolve(node, text).await?;
    // Nobody types a whole name by mistake.
    let is_name = !id.to_string().starts_with(&text.to_ascii_lowercase());
    if is_name { Ok(id) } else { is_sure(text, &id).map(|()| id) }
}

/// Whether a node belongs to the mesh. One that another member has just invited is known in a moment.
pub(super) async fn is_member(mesh: &Node, node: NodeId) -> Result<(), Failure> {
    let until = Instant::now() + INVITED;
    loop {
        let standing = mesh.standing(node).await.map_err(node_failure)?;
        match standing {
            Some(State::Active) => return Ok(()),
            None if Instant::now() < until => sleep(LOOK).await,
            _ => {
                let node = node.short();
                let message = format!(
                    "{node} is no member of the mesh, so it cannot be one of the cluster: `quorate invite` it first, \
                     and have it join; `quorate status` lists the members"
                );
                return Err(Failure::new(Code::Refused, message));
            }
        }
    }
}
