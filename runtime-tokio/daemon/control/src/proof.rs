//! Signs and publishes a store's Merkle root, and answers requests for proofs.

use quorate_core::hash::Hash;

use quorate_proof::{Query, Root, RootSignature, SignedRoot, text};
use quorate_prover::{ProverError, add_signature, published_key};

use super::date::now_ms;
use super::failures::{node_failure, write_failure};
use super::handles::NodeHandles;
use super::list::check_complete;
use super::protocol::proof::{ProofDoc, ProofTreeDoc, RootDoc, SignatureDoc};
use super::protocol::{Blob, Code, Failure, Reply};

/// Signs a root with the node's newest key.
fn sign(handles: &NodeHandles, root: Root, time_ms: u64) -> RootSignature {
    let identity = handles.node.identity();
    let key = identity.newest();
    root.sign(key.id().0, time_ms, |message| key.sign(message).to_bytes())
}

/// Returns the store's signed root. With `publish`, also writes it to the store.
pub(super) async fn root(handles: &NodeHandles, publish: bool) -> Result<Reply, Failure> {
    check_complete(&handles.node).await?;
    // The time is read first, so that a slow build does not make the state look newer than it is.
    let (node, time_ms) = (&handles.node, now_ms());
    let mut signed = handles.provers.root(&handles.data, node).await.map_err(failure)?;
    let (root, own) = (signed.root, sign(handles, signed.root, time_ms));
    if publish {
        let value = text::encode(&SignedRoot { root, signatures: vec![own] }.encode());
        let written = node.put(published_key(node.id()).as_bytes(), value.as_bytes()).await;
        written.map_err(|error| write_failure(handles, error))?;
    }
    add_signature(&mut signed, own);
    Ok(Reply::Root(Box::new(RootDoc {
        store: Hash(root.store).to_string(),
        root: Hash(root.hash).to_string(),
        keys: root.keys,
        node: node.id().to_string(),
        signing_key: Hash(own.signer).to_string(),
        signatures: signed.signatures.iter().map(SignatureDoc::from).collect(),
        signed_root: text::encode(&signed.encode()),
    })))
}

/// Returns the proof for a key, or for the listing of a prefix.
pub(super) async fn prove(
    handles: &NodeHandles,
    key: Blob,
    is_prefix: bool,
) -> Result<Reply, Failure> {
    check_complete(&handles.node).await?;
    let query = if is_prefix { Query::Prefix(key.0) } else { Query::Key(key.0) };
    let time_ms = now_ms();
    let proof = handles.provers.prove(&handles.data, &handles.node, &query).await;
    let mut proof = proof.map_err(failure)?;
    let own = sign(handles, proof.root.root, time_ms);
    add_signature(&mut proof.root, own);
    Ok(Reply::Proof(ProofDoc { proof: text::encode(&proof.encode()) }))
}

/// Describes the store's tree, if it has one.
pub(super) fn status(handles: &NodeHandles) -> Option<ProofTreeDoc> {
    handles.provers.status(&handles.data).map(|tree| ProofTreeDoc {
        root: Hash(tree.root.hash).to_string(),
        keys: tree.root.keys,
        published: tree.published as u64,
        memory_bytes: tree.memory_bytes,
        current: tree.is_current,
    })
}

impl From<&RootSignature> for SignatureDoc {
    fn from(signature: &RootSignature) -> SignatureDoc {
        SignatureDoc { signing_key: Hash(signature.signer).to_string(), time_ms: signature.time_ms }
    }
}

fn failure(error: ProverError) -> Failure {
    let code = match error {
        ProverError::Node(error) => return node_failure(*error),
        ProverError::Query(_) => Code::Usage,
        ProverError::NoStore => Code::Unreachable,
        ProverError::Incomplete | ProverError::MemoryLimit { .. } | ProverError::TooLarge => {
            Code::Refused
        }
        _ => Code::Failed,
    };
    Failure::new(code, error.to_string())
}
