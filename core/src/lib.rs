//! Quorate's protocols, each a pure state machine.
//!
//! Each sibling directory is a separate package, so the compiler enforces which protocols may
//! depend on which. This package re-exports them all, and adds the list of all planted bugs.
#![no_std]

pub use quorate_apps as apps;
pub use quorate_cluster::journal;
pub use quorate_cluster::{client, cluster, hooks, log, registry};
pub use quorate_content as content;
pub use quorate_etcd_backend as etcd;
pub use quorate_machine as machine;
pub use quorate_machine::cow;
pub use quorate_mesh::{
    audit, bisect, bootstrap, contact, detector, gap, gossip, handshake, iblt, lan, mux, overlay,
    providers, sync, ticket, transfer,
};
pub use quorate_mesh::{class, dial, queues};
pub use quorate_mirror as mirror;
pub use quorate_node as node;
pub use quorate_procedures as procedures;
pub use quorate_quorum as quorum;
pub use quorate_replication as replication;
pub use quorate_repository as repository;
pub use quorate_store::{
    bookmark, checkpoint, dag, entry, frontier, hash, hlc, identity, image, invitation, keys,
    membership, orphans, reference, seal, sigchain, store, tree, value, watch,
};
pub use quorate_supervisor as supervisor;
pub use quorate_supervisor::ring;

pub mod planted;
