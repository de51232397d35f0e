//! What an operator verifies without a node: certificates, sets of maintainers and their successions.

use std::collections::BTreeSet;

use quorate_app_scenarios::fuzz::{Case, Functions, Mark, repeated};
use quorate_core::quorum::nostr::{self, PublicKey, SecretKey};
use quorate_core::quorum::signal::Signal;
use quorate_core::quorum::{Certificate, Maintainers, Succession};
use quorate_sim::{Plan, Rng, ensure, require};

use super::keys::verify;
use super::{NETWORK, Release, START_S, heirs, keys, maintainer, maintainers};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "fleet", Functions;
    approvals "certificates and successions have any signers, with repeated, foreign and damaged votes" ["certified"];
};

fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let size = rng.below(6) as u8;
    let threshold = rng.below(5) as u32;
    let set = Maintainers::new(keys(0, size), threshold).ok();
    let expected = (1..=size.into()).contains(&threshold).then_some(threshold);
    require(
        "a quorum is 1 to all maintainers",
        &expected,
        &set.as_ref().map(Maintainers::threshold),
    )?;
    let Some(set) = set else { return Ok(()) };
    let signers: Vec<u8> = (0..rng.any(&[1, 3, 5, 5, 65])).map(|_| rng.below(8) as u8).collect();
    let [wanted, other] = [7, 8].map(|hash| Release::new("7.0.0", hash).proposal());
    let vote = |who: u8, proposal| maintainer(who).sign(Signal::draft(proposal, START_S, None));
    let mut signals: Vec<_> = signers.iter().map(|who| vote(*who, &wanted)).collect();
    let defect = rng.below(10);
    match defect {
        0 => signals.push(vote(0, &other)),
        1 => signals[0].sig = nostr::Signature([0xff; 64]),
        2 => signals[0].pubkey = PublicKey([0xff; 32]),
        _ => {}
    }
    signals[0].id = signals[0].hash();
    let counted = BTreeSet::from_iter(signers.iter().filter(|who| **who < size)).len();
    let is_valid = defect > 3 && signers.len() < 65 && counted >= threshold as usize;
    let network = if defect == 3 { "elsewhere" } else { NETWORK };
    let certified =
        Certificate { signals }.check(&set, network, verify).ok().inspect(|_| mark("certified"));
    require(
        "a certificate needs a quorum of valid votes for one proposal",
        &is_valid.then_some(wanted),
        &certified,
    )?;

    let next = heirs(threshold);
    let signatures =
        signers.iter().map(|who| maintainer(*who).sign(next.draft(NETWORK, START_S))).collect();
    let advice = Succession { next, signatures }.lacks(&set, NETWORK, verify);
    let cause = if set == maintainers(threshold) {
        &format!("{counted} of the old")
    } else {
        "not the successor"
    };
    ensure(advice.contains(cause), "a refused succession names the cause", cause, &advice)
}

fn check_key(rng: &mut Rng) -> Result<(), String> {
    let bytes = [1 + rng.below(200) as u8; 32];
    let key = SecretKey::from_bytes(&bytes).ok_or("a valid key is accepted")?;
    require("a key is exported as it was imported", &bytes, &key.to_bytes())?;
    let text = key.public().to_string();
    let read = [text.to_uppercase(), format!("g{}", &text[1..])].map(|it| PublicKey::from_hex(&it));
    require("a key is hexadecimal, in either case", &[Some(key.public()), None], &read)
}

fn approvals(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, |rng, mark| check(rng, mark).and_then(|()| check_key(rng)), 30)
}
