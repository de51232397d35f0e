//! Runs every scenario over many seeds. `QUORATE_SEEDS=N` runs N seeds of each. A failure prints
//! the command that replays it.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Mutex;

use quorate_scenarios::{catalogue, find, origin};
use quorate_sim::Options;
use quorate_sim::trial::{Keep, Start};

use crate::first::{FIRST, first};

/// Number of seeds per scenario in an ordinary `cargo test`. More are run until all of the
/// scenario's coverage marks are reached.
const SEEDS: u64 = 7;
/// Additional seeds are run `BATCH` at a time, up to `SEEDS_MAX` in total.
const BATCH: u64 = 4;
const SEEDS_MAX: u64 = 150;

#[allow(clippy::disallowed_methods, reason = "selects the number of seeds, not what a seed does")]
fn seeds() -> u64 {
    let wanted = std::env::var("QUORATE_SEEDS").ok();
    wanted.map_or(SEEDS, |wanted| wanted.parse().expect("QUORATE_SEEDS must be a number"))
}

/// Adds a finished scenario's seeds to the total, which the last scenario prints.
fn count(seeds: u64) {
    static TOTAL: Mutex<(usize, u64)> = Mutex::new((0, 0));
    let mut total = TOTAL.lock().expect("no thread panics with the lock");
    let (scenarios, seeds) = (total.0 + 1, total.1 + seeds);
    *total = (scenarios, seeds);
    if scenarios == catalogue().count() {
        // The test harness captures `eprintln!`.
        let _ = writeln!(io::stderr(), "\nsimulated {seeds} seeds of {scenarios} scenarios");
    }
}

fn run(name: &str) {
    let scenario = find(name).expect("a scenario of this name");
    let replay = |seed| format!("cargo sim replay --scenario {name} --seed {seed}");
    let mut unreached = scenario.marks.to_vec();
    for outcome in first(scenario) {
        assert_eq!(outcome.result, Ok(()), "replay: {}", replay(outcome.seed));
        unreached.retain(|mark| !outcome.marks.contains_key(mark));
    }
    // One of the ordinary seeds is run twice, to check determinism.
    let (mut batch, mut recheck_every) = (FIRST..seeds().max(FIRST), SEEDS - 1);
    loop {
        let options = Options { recheck_every, ..Options::default() };
        let report = scenario.trial.many(batch.clone(), options, &|| ());
        println!("{name}: {report}");
        report.assert_ok(replay);
        unreached = report.unreached(&unreached);
        if unreached.is_empty() {
            return count(batch.end);
        }
        assert!(
            batch.end < SEEDS_MAX,
            "every coverage mark of a scenario must be reached: no seed of {name} reached {unreached:?}"
        );
        (batch, recheck_every) = (batch.end..batch.end + BATCH, 0);
    }
}

/// Regression seeds beyond the range of an ordinary run. They once exposed these cases:
///
/// - Clusters: a late "not proposed" attributed to another attempt; a removed and re-added member
///   that forgot what it had acknowledged; a former witness without data; a lease too short for a
///   slow network; an earlier removal beyond a new leader's commit index; a retry while there was
///   no link; a witness that knew of an entry before any other node had it; a crash just when a
///   leader was required; re-added voters with their old roles; a node that had joined another
///   cluster meanwhile; a new member that continued alone.
/// - Stores: an own entry that is an orphan elsewhere; consecutive gaps; a new key given to a
///   member not yet known to be removed; a key forwarded before the removal arrived; a slow reader
///   of entries pruned meanwhile; gossip for a peer that had just disconnected; a fork with one
///   branch in the same batch; a member's first burst in a large mesh; a proof against a temporary
///   non-member; an invitee checkpointed before its invitation; a reader at a node that lost
///   retained entries.
/// - Snapshots: an announcement of a further one during a fetch; a late page; a peer that
///   disconnected while its page was read; a snapshot overtaken by pruning; checkpoints of both
///   branches of a fork.
/// - Databases: a replica lost just when a new primary queried it; two replicas that each had
///   commits missing from the other; a primary that lost its file while a member compared pages.
/// - Whole nodes: a returning node that replayed a registry without the other zone's endpoints;
///   a replica overwritten between two changes; a crashed primary's file replaced with one that is
///   one commit old, or with `copies = 1`; a flood of instructions to compare pages; a crash while a
///   missing file was being recorded; a handover to a corrupt standby; a migrated file with a
///   corrupt page; a second crash while a commit that the log was missing was being adopted; a
///   delayed vote request; a standby whose file was no database; a node that returned to an elected zone;
///   an elected zone whose only complete replica was on a former follower; an election that tied
///   with a forced promotion.
/// - Keys: a fork proof for a chain that a revocation had already closed; a revocation that waited
///   behind a citation of an entry that it cuts off; an orphan that cited a key whose rotation was
///   then cut off.
/// - Others: a mirrored store's owner whose host did not report others' writes; a build that
///   arrived while the previous one was in transit; a definition at all its limits; a request to a
///   dead peer, picked at random, while live ones offered the entry.
const REGRESSION_SEEDS: &[(&str, u64)] = &[
    ("lying_sync", 968),
    ("cluster", 123),
    ("cluster", 229),
    ("cluster_deaf_leader", 118),
    ("cluster_mute_leader", 118),
    ("cluster_members", 79),
    ("cluster_members", 92),
    ("cluster_members", 133),
    ("cluster_old_copy+crashes", 18),
    ("cluster_old_copy+crashes", 50),
    ("cluster_last_append", 37),
    ("database_damaged", 18_817),
    ("witness+crashes", 70_136),
    ("chained+crashes", 70_056),
    ("mirrors", 175),
    ("mirror_crowded", 172),
    ("mirror_over_quota", 309),
    ("mirror_crashes", 715),
    ("database_damaged", 12_366),
    ("database_damaged", 17_622),
    ("database_damaged", 19_350),
    ("events", 35),
    ("app_moves", 63),
    ("app_moves", 77),
    ("app_moves", 111),
    ("prune_sealed", 8),
    ("prune_sealed", 63),
    ("prune_absent", 5),
    ("events_announced", 140),
    ("events_announced", 243),
    ("fleet", 87),
    ("fleet", 102),
    ("crowd_liars", 81),
    ("crowd_deaths", 7_000_003),
    ("comings_and_goings", 288),
    ("few_links", 12),
    ("app_definitions", 51),
    ("cluster_operators", 90),
    ("cluster_mute_leader+crashes", 45),
    ("databases", 77),
    ("database_operators", 715),
    ("database_operators", 797),
    ("long_snapshots", 8),
    ("long_snapshots", 60),
    ("long_snapshots", 208),
    ("relayed", 103),
    ("slow_logs", 11),
    ("mesh_pairs", 1_733),
    ("database_operators", 5_997),
    ("cluster_several", 122),
    ("cluster_several", 1_328),
    ("cluster_several", 2_201),
    ("stores", 763),
    ("stores", 2_529),
    ("stores", 2_900),
    ("stores", 6_454),
    ("stores", 8_555),
    ("stores", 11_033),
    ("node_zones", 76),
    ("node_zones", 105),
    ("node_cluster", 20),
    ("node_cluster", 337),
    ("node_cluster", 86),
    ("node_cluster", 160),
    ("node_cluster", 629),
    ("node_cluster", 37_809),
    ("node_zones", 38),
    ("node_cluster", 5_163),
    ("node_cluster", 13_054),
    ("node_cluster", 25_857),
    ("node_cluster", 33_341),
    ("node_cluster", 45_250),
    ("node_cluster", 104_481),
    ("node_cluster", 122_987),
    ("node_cluster", 164_301),
    ("node_cluster", 501_279),
    ("node_stores", 101_420),
    ("node_stores", 101_446),
    ("node_stores", 101_605),
    ("node_stores", 102_019),
    ("node_updates", 47),
    ("node_witness", 700_410),
    ("node_witness", 800_020),
    ("node_witness", 810_283),
    ("node_federation", 702_027),
    ("node_federation", 702_746),
    ("key_rotation", 21),
    ("key_rotation", 242),
    ("key_rotation", 322),
    ("key_rotation", 649),
    ("key_rotation", 677),
    ("key_rotation", 987),
    ("key_rotation", 1_310),
    ("key_rotation", 2_559),
    ("key_rotation", 2_682),
    ("key_rotation", 18_207),
    ("key_rotation", 36_808),
    ("node_storage", 288),
];

#[test]
fn regression_seeds_pass() {
    for &(name, seed) in REGRESSION_SEEDS {
        let trial = find(name).expect("a scenario of this name").trial;
        let replay = trial.replay(&origin(), &Start::Seed(seed), Keep::Outcome);
        let replay = replay.expect("a seed can be run");
        assert_eq!(replay.outcome.result, Ok(()), "{name} {seed}");
    }
}

macro_rules! scenarios {
    ($($alone:ident)*; each with crashes too: $($name:ident)*) => {
        $(#[test] fn $alone() { run(stringify!($alone)); })*
        $(#[test] fn $name() { run(stringify!($name)); })*

        mod and_crashes {
            $(#[test] fn $name() { super::run(concat!(stringify!($name), "+crashes")); })*
        }

        #[test]
        fn none_is_left_out() {
            let known: BTreeSet<&str> = catalogue().map(|scenario| scenario.name).collect();
            let crashing = [$(stringify!($name), concat!(stringify!($name), "+crashes")),*];
            let run = [$(stringify!($alone)),*].into_iter().chain(crashing);
            assert_eq!(known, run.collect());
        }
    };
}

scenarios! {
    swarm mesh_pairs fallen_silent offline_write chain halves crash_in_sync lost_pushes lost_pages thin_links trickle soon at_rest
    split_brain everybody long_absence delete_in_partition counter_set skewed_clocks one_wrong_clock equivocation old_copy older_than_a_member speakers few_links two_versions
    bit_rot flood
    removed_author expelled_founder broken_signature invitations joining purge removal_overtakes removal_undone deep_rot cite_nothing wiped strangers
    forgery told_twice unresponsive many_chains two_histories two_removals mirror_comes_and_goes
    continents lying_sync misdirected torn_writes rolled_back introduced busy_newcomer forgeries
    comings_and_goings void_ticket replaced_unseen own_entries_lost far_values key_overtakes_removal
    slander mesh_cluster mesh_cluster_parted mesh_cluster_removed mesh_cluster_rolled_back
    sealed sealed_parted sealed_newcomer sealed_text_moved sealed_mirror sealed_suspect sealed_anything mirror_first
    prune prune_then_join prune_then_restart prune_then_rot prune_parted prune_moved prune_absent prune_large prune_old prune_removed prune_forked false_snapshot
    prune_sealed prune_sealed_mirror cluster_lost cluster_several cluster_restore cluster_upgrade
    cluster_damage cluster_distances cluster_timeouts
    cluster_ranges cluster_files_recovery registry_entries lifecycle
    mirror_away slow_logs long_snapshots relayed brims garbled mesh_cluster_large mesh_cluster_forked

    stores store_pairs store_limits secondary_restored secondary_removed secondary_keys key_rotation
    exchange_greetings exchange_sessions exchange_frontiers exchange_pages exchange_forms
    exchange_links exchange_pairs bootstrap bootstrap_replaced
    overlay_alone providers_alone content_reads lan_alone
    app_placer app_holding app_records snapshot_retention zone_switchover

    fleet three_of_five two_then_three overtaken wrong_network bad_hash restarts split_hashes short_lived replays
    bad_carriers parted two_faced forged_reports lost_reports broken_release broken_again
    taken_back taken_back_twice latecomers stopped stops_itself once_more too_late_again stands_still heirs deadline
    clocks replaced resumed many_releases same_bytes split_deadlines votes_from_reports paused_in_fetch

    mirrors mirror_crowded mirror_over_quota mirror_shared mirror_unleased mirror_crashes mirror_lost
    mirror_tokens mirror_clocks mirror_lets_go mirror_evades

    crowd crowd_deaths crowd_host_leaves crowd_parted crowd_liars crowd_calm crowd_churn
    crowd_half_dead crowd_sick crowd_gone crowd_back crowd_parts providers providers_expire providers_sought providers_sought_again providers_babble
    tree_grows tree_is_cut tree_is_teased crowd_far crowd_foretold
    many_slow ever_new_keys huge_numbers lan_storm

    activation apps app_places app_moves app_cut_off app_outage app_drain app_broken app_mended app_recovers app_address app_returns app_window
    ring ring_data ring_heirs ring_moves services service_moves service_deaths app_ill app_bad_version app_breaks_late app_stays app_prefers app_grows
    databases database_flapping database_lagging database_returns database_damaged database_restarts
    etcd_backend database_log database_log_emptied events events_many events_announced
    node_cluster node_zones node_witness node_federation node_stores node_storage node_updates database_restores directory_captures
    witness_swarm witness_owner_lost witness_one_away witness_last_moment
    app_pairs app_flaws app_definitions service_catalog witness_pairs event_pairs event_subjects
    database_operators database_pairs content_pairs streams_pairs lan_pairs crowd_pairs providers_hours fleet_pairs mirror_pairs
    content content_liars content_providers content_parts content_far content_trickles content_interrupted streams_thin streams_far streams_lost streams_upload;

    each with crashes too:

    voters voters_requests leader_cut quorum_loss constrained chained deaf_leader mute_leader late_answers flapping_link
    a_fifth_lost crashes all_restart slow_disk stalled_disk hung_leader transfers witness one_keeps_data far_behind
    drift_within drift_beyond voters_change_cut voters_change untrue_clocks bound_voter slow_leader
    old_entries voters_continents voters_at_rest two_changes

    cluster cluster_continents cluster_leader_cut cluster_quorum_loss cluster_constrained
    cluster_chained
    cluster_deaf_leader cluster_overtaken cluster_mute_leader cluster_flapping_link cluster_a_fifth_lost
    cluster_last_append cluster_restarts cluster_members cluster_learner cluster_learners_side cluster_far_behind
    cluster_witness
    cluster_old_copy cluster_full_disks cluster_slow_disks cluster_slow_clocks
    cluster_quick_lives cluster_removal hand_overs step_downs many_candidates
    leases_at_the_bound leases_beyond_the_bound paused_holders late_releases hung_holders
    cluster_watchers cluster_requests cluster_operators cluster_soon
    voters_pairs cluster_pairs cluster_back_again
}
