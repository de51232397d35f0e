//! Three zones exchange their status with any delay, while operators request, cancel, complete and
//! force promotions.
//!
//! - A zone that has stopped its program for a switchover stays stopped while that is requested.
//! - An operator's decision to keep the application outranks a handover or election in progress.
//! - A former primary's database is overwritten only if the new primary has all of it.

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::witness::{Terms, Witness};
use quorate_core::apps::zone::{Claim, Inquiry, Zone, ZoneId};
use quorate_core::machine::Time;
use quorate_sim::{Rng, ensure};

use super::Mark;

pub(super) const MARKS: &[&str] = &["handed over", "kept by force"];

const LAST: ZoneId = ZoneId([u8::MAX; 16]);

fn keep(zone: &mut Zone, has_witness: bool) -> Result<(), String> {
    let elected = has_witness.then_some(Claim { epoch: zone.claim.epoch + 1, zone: LAST });
    let rival = elected.max(zone.gives.map(|request| request.claim));
    let witness = Witness { zone: LAST, terms: Terms::default(), over: Some(zone.claim) };
    zone.witness = has_witness.then_some(witness);
    zone.take_back();
    zone.witness = None;
    let promise = "a zone that is kept by force outranks a handover or an election in progress";
    ensure(
        zone.runs() && Some(zone.claim) > rival,
        promise,
        format_args!("above {rival:?}"),
        format_args!("{:?}", zone.claim),
    )
}

fn check_return(rng: &mut Rng) -> Result<(), String> {
    let others = [1, 2, 3].map(|number| ZoneId([number; 16]));
    let mut inquiry = Inquiry::begin(others, Time::ZERO);
    let answers: Vec<ZoneId> = (0..rng.below(6)).map(|_| rng.any(&others)).collect();
    answers.iter().for_each(|zone| inquiry.answered(*zone));
    let silent = others.iter().filter(|zone| !answers.contains(zone)).count();
    let ms = rng.any(&[0, 4_999, 5_000]);
    let is_right = inquiry.is_over(Time::ZERO.after_ms(ms)) == (silent == 0 || ms == 5_000);
    let actual = format_args!("the opposite, with {silent} silent zones after {ms} ms");
    ensure(is_right, "a returning zone waits for every other zone", "for up to 5 s", actual)
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    check_return(rng)?;
    let name: Name = "main".parse().expect("a valid name");
    let first = Zone::new(ZoneId([1; 16]), String::new());
    let mut zones = [1, 2, 3].map(|number| Zone { own: ZoneId([number; 16]), ..first.clone() });
    // The commits of each zone. The last one stands for the database's checksum.
    let mut commits = [vec![0], vec![0], vec![0]];
    let mut sent = Vec::new();
    for step in 1..200 {
        let at = rng.below(3) as usize;
        let from = (at + 1 + rng.below(2) as usize) % 3;
        let other = zones[from].clone();
        let before = zones[at].clone();
        let zone = &mut zones[at];
        let [own, theirs] = [at, from].map(|it| commits[it][commits[it].len() - 1]);
        match rng.below(24) {
            0 if zone.owns() => {
                mark("kept by force");
                keep(zone, rng.one_in(2))?;
            }
            0 => {
                zone.call_off();
                zone.take([(name.clone(), own)].into());
            }
            1 => zone.call_off(),
            2..10 if zone.runs() => commits[at].push(step),
            2..5 => drop(zone.request_handover()),
            5..10 if other.gives.is_some() && other.gives == zone.wish() => {
                mark("handed over");
                zone.hear(&other.says(Vec::new()));
                commits[at] = commits[from].clone();
                zone.receive([(name.clone(), theirs)].into());
            }
            _ => {
                sent.push(other.says(Vec::new()));
                zone.hear(
                    &sent[sent.len() - 1 - (rng.below(sent.len() as u64) >> rng.below(8)) as usize],
                );
                let has_resumed = zone.claim == before.claim && zone.gives != before.gives;
                let is_wanted =
                    before.gives.is_some() && zones.iter().any(|it| it.wish() == before.gives);
                let promise = "a zone serves a switchover for as long as it is requested";
                ensure(
                    !(has_resumed && is_wanted),
                    promise,
                    "it keeps handing over",
                    "a status message ended that",
                )?;
            }
        }
        if other.owns() && zones[at].claim == other.claim && !commits[from].contains(&own) {
            let promise = "a database with commits that the new primary lacks is quarantined";
            ensure(
                zones[at].is_lost(&name, own, theirs),
                promise,
                "a quarantine",
                "it is overwritten",
            )?;
        }
    }
    Ok(())
}
