//! The table of mesh scenarios. Each scenario is the function of the same name.

mod admission;
mod brims;
mod clusters;
mod disks;
mod encrypted;
mod general;
mod large;
mod malicious;
mod members;
mod networks;
mod pairs;
mod pruning;
mod removals;
mod slow;
mod writers;

use bytes::Bytes;
use quorate_core::store::Change;
use quorate_sim::{Plan, SimTime, joined, ms, secs};

use crate::mesh::{DONE, Keys, Mesh, Op};
use crate::scenario::{Named, scenarios};
use admission::{busy_newcomer, forgeries, introduced, removal_overtakes, removal_undone, slander};
use brims::{brims, garbled};
use clusters::{
    mesh_cluster, mesh_cluster_forked, mesh_cluster_large, mesh_cluster_parted,
    mesh_cluster_removed, mesh_cluster_rolled_back,
};
use disks::{
    bit_rot, deep_rot, lying_sync, misdirected, old_copy, older_than_a_member, rolled_back,
    rotten_tail, speakers, torn_writes, wiped,
};
use encrypted::{
    key_overtakes_removal, mirror_first, sealed, sealed_anything, sealed_mirror, sealed_newcomer,
    sealed_parted, sealed_suspect, sealed_text_moved,
};
pub use general::unattended;
use general::{
    at_rest, continents, fallen_silent, mirror_comes_and_goes, one_wrong_clock, operated, relayed,
    soon, swarm,
};
use large::{far_values, few_links};
use malicious::{
    broken_signature, cite_nothing, equivocation, flood, forgery, strangers, told_twice,
    two_histories,
};
use members::{comings_and_goings, own_entries_lost, replaced_unseen, void_ticket};
use networks::{
    chain, crash_in_sync, halves, long_absence, lost_pages, lost_pushes, many_chains,
    offline_write, thin_links, trickle, unresponsive,
};
use pairs::mesh_pairs;
use pruning::{
    false_snapshot, prune, prune_absent, prune_forked, prune_large, prune_moved, prune_old,
    prune_parted, prune_removed, prune_sealed, prune_sealed_mirror, prune_then_join,
    prune_then_restart, prune_then_rot,
};
use removals::{expelled_founder, invitations, joining, purge, removed_author, two_removals};
use slow::{long_snapshots, mirror_away, slow_logs};
use writers::{counter_set, delete_in_partition, everybody, skewed_clocks, split_brain};

pub(crate) static SCENARIOS: [Named; 96] = scenarios! { "mesh", Mesh;
    swarm "a mesh under all faults, chosen at random by the seed" ["acknowledged", "sync failed", "peer suspected", "torn tail cut", "put", "invited", "write refused: not found", "write refused: removed for good", "founds", "joins", "writes", "sync requested", "watches", "disk suspected", "peer trusted", "peer reported alive", "address changed", "free space changed", "peer opened", "event: written", "event: notice", "event: dial"];
    mesh_pairs "every ordered pair of lies, operator actions and faults, with or without a restart in between" joined![DONE, &["acknowledged", "lied", "in sync"]];
    comings_and_goings "members invite, remove and leave at random during partitions, some with a clock that is ahead" ["ticket taken", "ticket refused: joined already", "refused by a peer", "entry parked", "chain cut", "event: joined"];
    void_ticket "an invitee presents a ticket from a member that was removed before issuing it" ["ticket taken", "peer refused"];
    replaced_unseen "a node receives the write that replaces a new member's write before it learns of that member" ["acknowledged", "in sync"];
    own_entries_lost "a node loses an entry that no other node has, and later entries depend on it" ["write refused: lost", "damage found", "disk rewound"];
    offline_write "nodes write while another node is down" ["acknowledged", "in sync"];
    chain "nodes A, B and C in a line, where A and C never connect" ["acknowledged", "in sync"];
    halves "both halves of a partition write, and then it heals" ["peer closed", "peer declared dead", "in sync"];
    crash_in_sync "a node crashes in the middle of a large sync" ["acknowledged", "in sync"];
    lost_pushes "most messages are lost, and anti-entropy repairs the gaps" ["sync failed", "gap filled", "in sync"];
    lost_pages "pages of large transfers and their acknowledgements are lost" ["transfer given up", "in sync"];
    thin_links "a node catches up over links as slow as 32 kbit/s" ["acknowledged", "in sync"];
    trickle "a large message blocks a link for a long time, while the host reports progress" ["peer reported alive", "in sync"];
    soon "values of any size and number reach all nodes within seconds, and clock offsets are measured correctly" ["large value written", "in sync", "write refused: too long", "write refused: too many"];
    fallen_silent "an isolated node is declared dead within the specified time window, and later reconnected" ["peer suspected", "peer declared dead", "in sync"];
    at_rest "an idle mesh does no unnecessary work, also after pruning" ["acknowledged", "in sync", "pruning refused: nothing new"];
    split_brain "both sides of a partition write one key" ["peer closed", "in sync"];
    everybody "all nodes write one key at once" ["acknowledged"];
    long_absence "a node comes back after two hours" ["peer suspected", "in sync"];
    delete_in_partition "one side of a partition deletes keys that the other writes" ["peer closed", "in sync"];
    counter_set "one node sets a counter while others add to it across a partition" ["peer closed", "in sync"];
    skewed_clocks "clocks are far apart, drift and jump" ["entry parked", "entry released", "write refused: clock ahead"];
    one_wrong_clock "one clock is wrong by more than the allowed skew, and all other nodes keep writing" ["acknowledged", "entry parked"];
    equivocation "an author forks its chain" ["fork proven", "chain cut", "lied"];
    old_copy "a node is restored from an old copy of its disk" ["disk rewound", "write refused: catching up"];
    few_links "a large mesh in which each node has few links: several crash at once and are replaced as neighbours" ["link not needed", "gap filled", "in sync", "contact added", "event: release"];
    far_values "blobs are read in a large mesh in which no neighbour has them" ["blob read", "blob not found", "content asked", "announces", "event: blob transfer"];
    speakers "a large mesh lifts the write fence by a sample: a disk is rolled back, one member stays \
         down, and the node with the lost entries returns late" ["disk rewound", "write refused: catching up", "in sync"];
    prune_large "a sparsely connected large mesh prunes without an absent member" ["pruned", "pruned while absent", "in sync"];
    older_than_a_member "a disk is rolled back to before a member joined, and only that member has the lost entries" ["disk rewound", "write refused: catching up", "in sync"];
    bit_rot "records of a node's log are damaged" ["damage found", "in sync"];
    flood "a member sends thousands of orphans and future-dated entries" ["lied", "entry parked", "entry refused: no room"];
    removed_author "a removed member keeps writing during a partition" ["chain cut", "peer refused", "event: disconnect", "event: undial"];
    expelled_founder "a member, usually the founder, is expelled from the main store, and each node learns that separately" ["chain cut", "peer refused", "expelled"];
    broken_signature "a signature is broken in the middle of a linked run" ["lied", "entry refused: not authentic"];
    invitations "a tree of invitations, with one node invited on both sides of a partition and one inviter lost" ["acknowledged", "members changed", "in sync"];
    joining "new members join and crash while all nodes write" ["acknowledged", "in sync"];
    purge "members that remove others are themselves removed, in every order and in multi-change writes" ["chain cut", "the author's chain is no longer truncated", "members changed", "write refused: removed", "write refused: may not remove"];
    removal_overtakes "a member receives a removal before the invitation" ["in sync"];
    removal_undone "removing a remover undoes its removal, and the truncated entries become valid again" ["chain cut"];
    deep_rot "a record is damaged on which thousands of later entries depend" ["damage found", "in sync"];
    cite_nothing "an entry depends on a nonexistent entry of a member that not all nodes know" ["lied", "citation waived", "gap unfilled"];
    wiped "a member loses its disk but not its key, rejoins, and crashes while catching up" ["disk rewound", "acknowledged", "in sync"];
    strangers "a member sends garbage, entries of non-members and entries of another store" ["lied", "peer disconnected for refused entries", "entry refused: no member", "entry refused: other store", "peer misbehaved", "watch begins", "entry refused: clock"];
    forgery "a member forges another's entries, and sends runs with one entry substituted" ["lied", "entry refused: not authentic", "in sync"];
    told_twice "an author sends a second branch of its chain after all nodes have the first" ["lied", "fork proven", "chain cut", "write refused: forked"];
    unresponsive "a node answers pings and nothing else for twenty minutes" ["sync failed", "in sync"];
    many_chains "more authors than a sync lists individually write on both sides of a partition" ["acknowledged", "in sync"];
    two_histories "an author sends long, different branches to the two sides of a partition" ["lied", "fork proven", "chain cut"];
    two_removals "two members remove a third concurrently, at different sequence numbers" ["chain cut", "members changed", "removed", "entry refused: closed"];
    mirror_comes_and_goes "a mirror is repeatedly admitted and removed, mostly by one member" ["mirror admitted"];
    continents "nodes on three continents, which are partitioned in turn, under all other faults" ["acknowledged", "in sync"];
    lying_sync "a disk falsely acknowledges fsyncs, and then the node crashes" ["disk rewound", "write refused: catching up"];
    misdirected "misdirected writes overwrite records and damage both" ["damage found", "in sync"];
    rotten_tail "a node's last entries are damaged while the only member that has them is down" ["damage found", "write refused: catching up", "in sync"];
    torn_writes "nodes crash in the middle of a write and find the torn record damaged" ["torn record found", "damage found", "in sync"];
    rolled_back "a disk is rolled back unnoticed, and the first peer to respond has no newer entries" ["disk rewound", "own entry given back", "in sync"];
    introduced "a new member presents its invitation to members that do not know of it, after its inviter is gone" ["acknowledged", "members changed"];
    busy_newcomer "a member catches up while a new member that it does not know yet is writing" ["entry refused: no member", "in sync"];
    forgeries "a member sends nothing but bad signatures" ["lied", "peer disconnected for refused entries", "peer refused"];
    slander "a member falsely accuses another of forking" ["lied", "acknowledged"];
    prune "all nodes prune occasionally, under all faults" ["pruned", "acknowledged", "in sync", "deleted", "added", "put into a set", "watch acknowledged", "disk trusted", "pruning planned", "pruning asked", "snapshot loaded", "peer near", "peer unreachable", "parted from a peer", "log read", "checkpoint proposed", "pruning refused: catching up", "file refused: nothing new", "watch live", "watch reports a change", "event: read the log", "event: delete a record", "event: pruning", "event: loaded", "event: watch update"];
    prune_then_join "new members join from a snapshot and crash while all nodes write" ["pruned", "snapshot taken", "in sync", "write refused: invited already", "file taken"];
    prune_then_restart "nodes restart after each pruning and still know the contacts from their tickets" ["pruned"];
    prune_then_rot "entries retained by a checkpoint are damaged" ["pruned", "damage found", "event: replace a record"];
    prune_parted "both halves of a partition mark the other absent and try to prune at once" ["pruned", "snapshot taken", "in sync", "peer silent", "pruning refused: too many absent"];
    prune_moved "a member signs the checkpoints of both sides of a shifting partition, and then a new member joins" ["pruned", "two checkpoints", "snapshot taken", "in sync", "write refused: not sealed"];
    prune_absent "an absent member returns to a pruned mesh with entries that no other node has" ["pruned while absent", "snapshot taken", "in sync"];
    prune_old "nodes prune automatically after the retention time, and crash occasionally" ["pruned", "retention time set", "in sync"];
    prune_removed "a member is removed below a checkpoint by a node that did not know the checkpoint" ["pruned", "chain cut", "in sync"];
    prune_forked "an author forks its chain, and one branch is pruned" ["pruned", "lied", "in sync"];
    false_snapshot "a member sends snapshots that differ from the signed checkpoint" ["snapshot refused", "snapshot taken", "in sync"];
    prune_sealed "an encrypted store is pruned and its key rotated, and a new member reads all of it or only new entries" ["pruned", "snapshot taken", "late entries read", "in sync", "key changed", "watch ended", "pruning refused: sealed", "pruning refused: no member"];
    prune_sealed_mirror "a new member fetches a pruned, encrypted store from a mirror" ["pruned", "snapshot taken", "late entries read", "in sync"];
    mesh_cluster "a mesh whose nodes also form a cluster, under all faults" ["acknowledged", "registry written", "registry read", "stopped", "covered", "cluster asked", "event: cluster"];
    mesh_cluster_parted "a mesh with a cluster is partitioned, and nodes crash with unsynced writes of both" ["in sync", "registry written", "registry read", "stopped"];
    mesh_cluster_rolled_back "a cluster member's disk is rolled back, which it discovers only while already voting" ["own entry given back", "barred from voting", "voting again", "registry written"];
    mesh_cluster_removed "a cluster member is removed from the mesh, and the cluster continues without it" ["chain cut", "registry written", "stopped"];
    sealed "an encrypted store with key rotation, under all faults" ["sealed", "acknowledged", "in sync"];
    sealed_parted "both sides of a partition rotate the key of an encrypted store, one of them through a removal" ["chain cut", "late entries read", "in sync"];
    sealed_newcomer "a new member of an encrypted store gets the entries before the key, and crashes while decrypting them" ["late entries read", "in sync", "taken out of a set", "written first", "written as expected", "write refused: no member", "write refused: wrong type", "write refused: not in the set", "write refused: key", "write refused: overflow"];
    sealed_text_moved "a member replays other members' ciphertext as its own" ["lied", "in sync", "encryption enabled"];
    sealed_mirror "a new member fetches an encrypted store from a mirror" ["late entries read", "in sync", "mirror admitted", "write refused: mirror", "reads have resumed"];
    sealed_suspect "nodes suspect a disk rollback just when a key must be distributed" ["disk suspected"];
    key_overtakes_removal "a node gets a new key before the removal that caused it, and must not give it to the removed member" ["sealed", "chain cut"];
    sealed_anything "a disk, join or pruning scenario, run in an encrypted store with key rotation" ["sealed", "disk rewound", "pruned"];
    mirror_first "members restart together, and serve reads only once they have the entries that only the mirror has" ["reads wait", "caught up from a mirror before reading", "in sync"];
    mirror_away "members of an encrypted store crash, prune and read their logs slowly, while its mirrors connect and disconnect" ["reads wait", "pruned", "late entries read", "pruning refused: opening"];
    slow_logs "a pruning, encryption, malicious-node or disk scenario, run with slow log reads and operator maintenance" ["pruned", "ticket refused: has entries"];
    long_snapshots "a snapshot of several pages arrives slowly, from peers and from files that may be damaged" ["snapshot transfer timed out", "slow file taken up", "file refused: other store", "file refused: overtaken", "file refused: busy", "file refused: damaged", "file refused: bad"];
    relayed "nodes in a line: each entry reaches the next node within seconds, by push, announcement or sync" ["acknowledged", "in sync"];
    brims "the limits on waiting writes, watches and pending watch updates are exceeded" ["write refused: busy", "watch lagged", "watch resynchronized", "watch refused"];
    garbled "a member sends oversized messages, and checkpoints that no other member has signed" ["op: garble", "peer misbehaved"];
    mesh_cluster_large "a cluster in a large mesh, whose nodes are linked only where they dial" ["registry written", "peer unreachable"];
    mesh_cluster_forked "a cluster member forks its chain, and is removed from the cluster and added again" ["fork proven", "barred from voting", "voting again"];
};

/// Start time of faults and operations. All nodes have joined by then.
const BEGIN: SimTime = SimTime::secs(3);

/// Returns a mesh whose founder has invited all other nodes.
fn mesh(nodes: usize, mut plan: Plan<Op>) -> (Mesh, Plan<Op>) {
    for guest in 1..nodes {
        plan = plan.op(SimTime::ms(20), 0, Op::Invite(guest));
    }
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    (Mesh::new(nodes), plan)
}

/// Adds a watch of all keys at each node.
fn watched(nodes: usize, plan: Plan<Op>) -> Plan<Op> {
    (0..nodes).fold(plan, |plan, node| plan.op(at(4), node, Op::Watch(Keys::all())))
}

fn put(key: &str, value: &str) -> Op {
    let (key, value) =
        (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    Op::Write(vec![Change::Put { key, value }])
}

fn at(seconds: u64) -> SimTime {
    SimTime::secs(seconds)
}
