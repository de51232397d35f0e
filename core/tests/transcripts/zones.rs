//! Zones X and Y with one application, and the zone witness W. Each line shows an action and the
//! resulting record in that zone's registry.

use std::collections::BTreeMap;

use quorate_core::apps::values::Id;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::witness::{Due, Round, Terms, Vigil, WitnessRequest};
use quorate_core::apps::zone::{Gate, Inquiry, Zone, ZoneAnnouncement, ZoneId};
use quorate_core::machine::{NodeId, Time};

use crate::brief::Brief;

const X: usize = 0;
const Y: usize = 1;
const W: usize = 2;
const NAMES: [char; 3] = ['X', 'Y', 'W'];

struct TestZones {
    zones: [Zone; 3],
    vigils: [Vigil; 3],
    now: Time,
    brief: Brief,
    lines: String,
}

fn id(n: usize) -> ZoneId {
    ZoneId([NAMES[n] as u8; 16])
}

fn database(sum: u64) -> BTreeMap<Name, u64> {
    [("db".parse().expect("a name"), sum)].into()
}

impl TestZones {
    /// Creates the zones with X as the primary zone, which X and Y have exchanged.
    fn new() -> TestZones {
        let first = Zone::new(id(X), String::new());
        let zones = [X, Y, W].map(|n| Zone { own: id(n), ..first.clone() });
        let (vigils, brief) = ([X, Y, W].map(|_| Vigil::new(Time::ZERO)), Brief::new(Vec::new()));
        let mut fixture = TestZones { zones, vigils, now: Time::ZERO, brief, lines: String::new() };
        fixture.receive_status(X, Y);
        fixture.receive_status(Y, X);
        fixture.lines.clear();
        fixture
    }

    fn say(&mut self, sentence: &str) {
        self.lines += &format!("\n{sentence}\n");
    }

    fn note(&mut self, n: usize, what: &str) {
        self.lines += &format!("{:>7} {} {what}\n", self.brief.time(self.now), NAMES[n]);
    }

    fn status(&self, n: usize) -> ZoneAnnouncement {
        self.zones[n].says(vec![Gate { node: Id(NodeId([0; 32])), address: "gate".to_owned() }])
    }

    /// Records an action, and the zone's record if it has changed.
    fn wrote(&mut self, n: usize, what: &str, before: &Zone) {
        let zone = &self.zones[n];
        if zone == before {
            return self.note(n, what);
        }
        let Zone { claim, began, wants, gives, turn, witness, elected, .. } = zone;
        let mut all = vec![format!("claim {}, turn {turn}", self.brief.of(claim))];
        let over = witness.map(|witness| witness.over);
        all.extend(wants.map(|it| format!("wants {}", self.brief.of(&it))));
        all.extend(gives.map(|it| format!("gives {}", self.brief.of(&it))));
        all.extend(elected.map(|it| format!("elected {}", self.brief.of(&it))));
        all.extend(over.map(|it| format!("witness over {}", self.brief.of(&it))));
        all.extend((!began.is_empty()).then(|| format!("began {}", self.brief.of(began))));
        all.extend(zone.runs().then(|| "runs".to_owned()));
        self.note(n, &format!("{what}: {}", all.join(", ")));
    }

    fn does(&mut self, n: usize, what: &str, deed: impl FnOnce(&mut Zone)) {
        let before = self.zones[n].clone();
        deed(&mut self.zones[n]);
        self.wrote(n, what, &before);
    }

    fn takes(&mut self, n: usize, what: &str, announcement: &ZoneAnnouncement) {
        let before = self.zones[n].clone();
        assert_eq!(
            self.zones[n].hear(announcement),
            self.zones[n] != before,
            "a zone must report whether its record changed"
        );
        self.wrote(n, what, &before);
    }

    fn receive_status(&mut self, n: usize, from: usize) {
        self.takes(n, &format!("receives {}'s status", NAMES[from]), &self.status(from));
    }

    /// Sends a request from zone `n` to zone `to`, and processes the reply. Returns whether it was
    /// granted.
    fn request(&mut self, n: usize, to: usize, request: &WitnessRequest) -> bool {
        let (announcement, before) = (self.status(n), self.zones[to].clone());
        let granted = self.vigils[to].answer(&mut self.zones[to], &announcement, request, self.now);
        let what = match request {
            WitnessRequest::Offer(_) => "offer".to_owned(),
            WitnessRequest::Renew(..) => "renewal".to_owned(),
            WitnessRequest::Stand(_, behind_ms) => format!("candidacy, {behind_ms} ms behind"),
        };
        let verb = if granted { "grants" } else { "refuses" };
        self.wrote(to, &format!("{verb} {}'s {what}", NAMES[n]), &before);
        self.receive_status(n, to);
        granted
    }

    /// Makes the primary zone `n` request a lease from the zones in `reached`.
    fn renews(&mut self, n: usize, reached: &[usize]) {
        self.vigils[n].align(Some(&self.zones[n]), true, self.now);
        if let Some(mut round) = Round::begin(&self.zones[n], self.now) {
            let request = round.ask(&self.zones[n], false);
            for other in reached {
                if self.request(n, *other, &request) {
                    round.agreed(id(*other));
                }
            }
            self.vigils[n].renewed(&round);
        }
        let lease = self.brief.of(&self.vigils[n].lease());
        self.note(n, &format!("has a lease until {lease}"));
    }

    /// Advances the time to `at_ms`, and runs whatever is due in zone `n`.
    fn poll(&mut self, n: usize, at_ms: u64) {
        self.now = Time::ZERO.after_ms(at_ms);
        match self.vigils[n].due(&self.zones[n], self.now) {
            Some(Due::Ask(to, request)) => {
                self.request(n, (X..=W).find(|n| id(*n) == to).expect("a zone"), &request);
            }
            Some(Due::Accede(_)) => self.does(n, "accedes", |zone| zone.accede(database(7))),
            None => self.note(n, "has nothing to do"),
        }
    }

    fn is_lost(&mut self, n: usize, own: u64, owners: u64) {
        let is_lost = self.zones[n].is_lost(&"db".parse().expect("a name"), own, owners);
        let what = if is_lost { "quarantines" } else { "can discard" };
        self.note(n, &format!("{what} its database {own}, where the primary zone has {owners}"));
    }

    /// Makes W the zone witness, and has X acquire its first lease.
    fn witnessed(&mut self) {
        self.does(W, "becomes the witness", |zone| {
            *zone = zone.clone().witnessing(Terms::default());
        });
        self.poll(W, 0);
        self.renews(X, &[W, Y]);
    }
}

#[test]
fn an_application_moves_in_order() {
    let mut fixture = TestZones::new();
    fixture.say("An operator requests a switchover to Y, and cancels it. X's program stops, and starts again.");
    fixture.does(Y, "requests a switchover", |zone| _ = zone.want());
    let wished = fixture.status(Y);
    fixture.receive_status(X, Y);
    fixture.does(Y, "cancels the switchover", Zone::call_off);
    let called_off = fixture.status(Y);
    fixture.receive_status(X, Y);
    fixture.say("The switchover is requested again. Delayed earlier messages change nothing.");
    fixture.does(Y, "requests a switchover", |zone| _ = zone.want());
    fixture.does(Y, "repeats the request", |zone| _ = zone.want());
    fixture.receive_status(X, Y);
    fixture.takes(X, "receives the delayed cancellation", &called_off);
    fixture.takes(X, "receives the delayed first request", &wished);
    for ended in [false, true] {
        let given = fixture.brief.of(&fixture.zones[X].has_given(ended));
        fixture.note(X, &format!("has handed over (program stopped: {ended}): {given}"));
    }
    fixture.say("Y has replicated everything, so none of X's data is lost.");
    fixture.does(Y, "completes the switchover", |zone| zone.receive(database(7)));
    fixture.receive_status(X, Y);
    fixture.is_lost(X, 7, 9);
    fixture.say("X requests the application back, but Y's operator retains it, with an epoch above that of the handover.");
    fixture.does(X, "requests a switchover", |zone| _ = zone.want());
    fixture.receive_status(Y, X);
    fixture.does(Y, "cancels the handover", Zone::take_back);
    fixture.receive_status(X, Y);
    insta::assert_snapshot!(fixture.lines);
}

#[test]
fn a_person_promotes_a_zone() {
    let mut fixture = TestZones::new();
    fixture.say("X does not respond, and Y is promoted with the data that it has replicated.");
    fixture.does(Y, "is promoted", |zone| zone.take(database(5)));
    fixture.say("X returns, and queries the other zones before it starts its program. It has data that Y never received.");
    let mut inquiry = Inquiry::begin([id(Y), id(W)], fixture.now);
    fixture.receive_status(X, Y);
    inquiry.answered(id(Y));
    let (is_over, until) = (inquiry.is_over(fixture.now), fixture.brief.of(&inquiry.deadline()));
    fixture.note(X, &format!("has finished querying: {is_over}; it waits for W until {until}"));
    fixture.is_lost(X, 6, 9);
    fixture.say("Two zones are promoted concurrently. The one with the higher ID wins.");
    fixture.does(X, "is promoted", |zone| zone.take(database(9)));
    fixture.does(Y, "is promoted", |zone| zone.take(database(10)));
    fixture.receive_status(Y, X);
    fixture.receive_status(X, Y);
    insta::assert_snapshot!(fixture.lines);
}

#[test]
fn a_witness_elects_another_zone() {
    let mut fixture = TestZones::new();
    fixture.say("W becomes the witness.");
    fixture.witnessed();
    fixture.say("A lease is granted either by the witness or by all other zones.");
    fixture.now = Time::ZERO.after_ms(1_000);
    fixture.renews(X, &[Y]);
    fixture.vigils[Y].copied(fixture.zones[Y].claim, fixture.now);
    fixture.now = Time::ZERO.after_ms(2_000);
    fixture.renews(X, &[W]);
    fixture.say("X is partitioned. Y campaigns after the TTL, and is elected once X has not renewed with W for as long.");
    fixture.now = Time::ZERO.after_ms(3_000);
    fixture.renews(X, &[]);
    for at_ms in [10_999, 11_000, 12_000] {
        fixture.poll(Y, at_ms);
    }
    fixture.say("Y grants no more leases, and waits until all granted ones have expired.");
    fixture.poll(Y, 12_000);
    fixture.renews(X, &[Y]);
    fixture.poll(Y, 21_999);
    fixture.poll(Y, 22_000);
    fixture.say("X learns of the failover, and Y now runs under leases itself.");
    fixture.renews(X, &[W]);
    fixture.renews(Y, &[W, X]);
    insta::assert_snapshot!(fixture.lines);
}

#[test]
fn a_witness_elects_no_old_copy() {
    let mut fixture = TestZones::new();
    fixture.witnessed();
    fixture.vigils[Y].copied(fixture.zones[Y].claim, fixture.now);
    fixture.lines.clear();
    fixture.say("When X stops responding, Y's replication lag exceeds the limit.");
    fixture.now = Time::ZERO.after_ms(30_001);
    fixture.renews(X, &[W, Y]);
    fixture.poll(Y, 60_000);
    fixture.say("A manual promotion overrides the limit. Y needs no lease until the witness has contacted it.");
    fixture.does(Y, "is promoted", |zone| zone.take(database(5)));
    fixture.renews(Y, &[W]);
    fixture.receive_status(W, Y);
    fixture.poll(W, 61_000);
    fixture.renews(Y, &[W]);
    fixture.say("The witness no longer knows the application.");
    fixture.does(Y, "detects that", |zone| zone.is_unknown_to(id(W)));
    fixture.renews(Y, &[W]);
    insta::assert_snapshot!(fixture.lines);
}
