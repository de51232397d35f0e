//! A relay that withholds, outdates or forges a vote is named, and one that is only slow is not.

use std::cmp::Reverse;

use quorate_core::machine::Time;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::quorum::nostr::{EventId, PublicKey};
use quorate_core::quorum::relay_view::{Fault, QueryResponse, Seen, View};
use quorate_sim::{Rng, require};

use crate::fuzz::Mark;

const MAINTAINER: PublicKey = PublicKey([1; 32]);

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let [old, new] = [1, 2].map(|created_at| (created_at, Reverse(EventId([1; 32]))));
    let mut view = View::of(2, &[MAINTAINER]);
    let mut votes = [old, new];
    rng.shuffle(&mut votes);
    for rank in votes {
        view.saw(Seen { author: MAINTAINER, rank, expires_at: Some(100) }, Time::ZERO);
    }
    let (shown, fault) = rng.any(&[
        (vec![new], None),
        (vec![], Some(Fault::Withholds)),
        (vec![old], Some(Fault::ShowsReplaced)),
    ]);
    let is_just_published = rng.one_in(3);
    let has_expired = rng.one_in(3);
    let asked_at = Time::ZERO.after_ms(if is_just_published { 1_000 } else { 60_000 });
    view.answered(1, QueryResponse { asked_at, shown: SortedMap::from([(MAINTAINER, shown)]) });
    let mut expected = Vec::from_iter(fault.filter(|_| !is_just_published && !has_expired));
    if rng.one_in(3) {
        view.forged(1, MAINTAINER);
        expected.push(Fault::Forges);
    }
    if rng.one_in(5) {
        view.follow(&[]);
        expected.clear();
    }
    let faults = |relay| -> Vec<Fault> {
        let found = view.disagreements(relay, if has_expired { 100 } else { 99 });
        found.into_iter().map(|it| it.fault).collect()
    };
    require("a relay is not blamed for another", &Vec::new(), &faults(0))?;
    require("exactly a relay's faults are reported", &expected, &faults(1))
}
