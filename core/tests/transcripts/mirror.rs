//! The mirror A and the owners of stores: leases, quotas, tokens, audits and eviction. A store is
//! named after its founder.

use quorate_core::entry::Entry;
use quorate_core::identity::{Identity, verify};
use quorate_core::machine::WallTime;
use quorate_core::mirror::accounting::{NEW_STORE_BYTES, Terms, Trust};
use quorate_core::mirror::statement::{Signed, Statement, Token};
use quorate_core::mirror::tokens::Tokens;
use quorate_core::mirror::{
    AUDIT_EVERY_MS, Command, Config, Event, Message, Mirror, MirrorNotification, Record, Using,
};
use quorate_core::store::{Change, Founding, Outcome, Store};

use crate::brief::Brief;
use crate::stage::{Host, LATENCY_MS, Stage};
use crate::{A, B, C, D};

const MB: u64 = 1_000_000;

/// Terms with enough space for two owners.
const TERMS: Terms =
    Terms { quota_bytes: 10 * MB, owner_quota_bytes: 5 * MB, lease_ms: 90_000, grace_ms: 20_000 };

/// The owner's entries, and the mirror's entries at the same sequence numbers.
struct MirrorHost {
    own: Vec<Entry>,
    held: Vec<Entry>,
    audit_every_ms: u64,
}

impl Host for MirrorHost {
    type Machine = Mirror;

    fn machine(&self, n: usize, identities: &[Identity]) -> Mirror {
        let (identity, terms) = (identities[n].clone(), (n == A).then_some(TERMS));
        Mirror::new(Config { identity, verify, terms, audit_every_ms: self.audit_every_ms })
    }

    fn serve(stage: &mut Stage<MirrorHost>, n: usize, event: Event) {
        let MirrorHost { own, held, .. } = &stage.host;
        let answer = match event {
            Event::Describe { ticket, .. } => {
                let tips = held.last().map(Entry::link).into_iter().collect();
                Command::Described { ticket, tips, entries: held.len() as u64 }
            }
            Event::Read { ticket, places, .. } => {
                let at = |seq: u64| held.get(seq as usize - 1).map(|entry| entry.bytes().clone());
                Command::Entries { ticket, entries: places.iter().map(|it| at(it.seq)).collect() }
            }
            Event::Compare { ticket, places } => {
                let at = |seq: u64| own.get(seq as usize - 1).map(Entry::hash);
                Command::Hashes { ticket, hashes: places.iter().map(|it| at(it.seq)).collect() }
            }
            Event::Forget(position) => {
                return stage.seats[n].disk.retain(|it| it.position != position);
            }
            Event::Reach { mirror, .. } => {
                let mirror = stage.seat_of(mirror);
                return stage.later(LATENCY_MS, move |stage| stage.link(n, mirror));
            }
            Event::Disconnect(peer) | Event::Release(peer) => {
                let peer = stage.seat_of(peer);
                return stage.later(0, move |stage| stage.unlink(n, peer));
            }
            _ => return,
        };
        stage.answer(n, 0, answer);
    }

    fn message(brief: &mut Brief, message: &Message) -> String {
        match message {
            Message::Ask { founding, priority, token, .. } => {
                let token = if token.is_some() { ", with a token" } else { "" };
                format!("Ask(for {}, priority {priority}{token})", brief.of(founding))
            }
            Message::Receipt(signed) | Message::Notice(signed) => format_signed(brief, signed),
            Message::Refused { reason, .. } => format!("Refused({reason:?})"),
            Message::Shown { proofs, .. } => {
                format!("Shown({} of {})", proofs.iter().flatten().count(), proofs.len())
            }
            other => brief.of(other),
        }
    }

    fn record(brief: &mut Brief, record: &Record) -> String {
        let body = match &record.body {
            quorate_core::mirror::Body::Receipt(signed) => format_signed(brief, signed),
            quorate_core::mirror::Body::Using(using) => format_using(brief, using),
            other => brief.of(other),
        };
        format!("record {} at {} ms {body}", record.position, record.at_ms)
    }

    fn command(brief: &mut Brief, command: &Command) -> String {
        match command {
            Command::Described { .. } | Command::Entries { .. } | Command::Hashes { .. } => {
                "has read the store".to_owned()
            }
            Command::Use(using) => format!("Use {}", brief.of(&using.mirror)),
            Command::Tokens(_) => "Tokens".to_owned(),
            other => brief.of(other),
        }
    }

    fn event(brief: &mut Brief, event: &Event) -> String {
        match event {
            Event::News(MirrorNotification::Held(receipt)) => {
                format!("Held({} entries)", receipt.entries)
            }
            Event::News(MirrorNotification::Evicted(eviction)) => {
                format!("Evicted({})", eviction.serial)
            }
            Event::News(MirrorNotification::Noticed(notice)) => {
                format!("Noticed({})", notice.serial)
            }
            Event::Compare { places, .. } => format!("Compare({} entries)", places.len()),
            Event::Read { places, .. } => format!("Read({} entries)", places.len()),
            other => brief.of(other),
        }
    }
}

fn format_using(brief: &mut Brief, using: &Using) -> String {
    let token = if using.token.is_some() { ", with a token" } else { "" };
    let leaving = if using.leaving { ", leaving" } else { "" };
    format!("Using({}{token}{leaving})", brief.of(&using.mirror))
}

fn format_signed(brief: &mut Brief, signed: &Signed) -> String {
    match &signed.statement {
        Statement::Receipt(it) => {
            format!("Receipt({}, {} bytes, for {} ms)", brief.of(&it.tips), it.bytes, it.lease_ms)
        }
        Statement::Notice(it) => {
            let store = brief.of(&it.store);
            format!("Notice({}: {store} of {} bytes, {:?})", it.serial, it.bytes, it.reason)
        }
        Statement::Token(token) => brief.of(token),
    }
}

fn founding(stage: &Stage<MirrorHost>, founder: usize) -> Founding {
    Founding { founder: stage.id(founder), nonce: [0; 16] }
}

/// Returns `count` entries of B's store.
fn entries(stage: &Stage<MirrorHost>, count: u64, value: &'static str) -> Vec<Entry> {
    let mut store = Store::new(stage.id(B), founding(stage, B), verify, 0);
    let mut outcomes = Vec::new();
    for wall in 1..=count {
        let put = [Change::Put { key: "key".into(), value: value.into() }];
        store
            .write(&stage.identities[B], &put, WallTime(wall), &mut outcomes)
            .expect("the founder may write");
    }
    let stored = |outcome| match outcome {
        Outcome::Stored { entry, .. } => Some(entry),
        _ => None,
    };
    outcomes.into_iter().filter_map(stored).collect()
}

/// Returns a stage with a mirror that has scanned its disk, and whose mesh has these members.
fn mirror(members: &[usize], audit_every_ms: u64) -> Stage<MirrorHost> {
    let mut stage = Stage::new(MirrorHost { own: Vec::new(), held: Vec::new(), audit_every_ms }, 4);
    stage.host.own = entries(&stage, 3, "green");
    stage.host.held = stage.host.own.clone();
    stage.ask(A, Command::Members(members.iter().map(|n| stage.id(*n)).collect()));
    stage.ask(A, Command::Surveyed);
    (B..=D).for_each(|n| own(&mut stage, n, n, 3));
    stage
}

fn own(stage: &mut Stage<MirrorHost>, n: usize, founder: usize, entries: u64) {
    stage
        .ask(n, Command::Own { founding: founding(stage, founder), contacts: Vec::new(), entries });
}

fn uses(stage: &mut Stage<MirrorHost>, n: usize, mirror: usize, token: Option<Signed>) {
    let (mirror, address) = (stage.id(mirror), "a:1".to_owned());
    stage.ask(
        n,
        Command::Use(Box::new(Using { mirror, address, token, priority: 0, leaving: false })),
    );
    stage.run_ms(100);
}

fn measure(stage: &mut Stage<MirrorHost>, founder: usize, bytes: u64) {
    let store = founding(stage, founder).store();
    stage.ask(A, Command::Measured { store, bytes, active: true });
    stage.run_ms(100);
}

#[test]
fn a_store_is_leased_renewed_and_deleted() {
    let mut stage = mirror(&[B], AUDIT_EVERY_MS);
    stage.say("B asks A to mirror its store.");
    uses(&mut stage, B, A, None);
    measure(&mut stage, B, MB);
    stage.say("A renewal that barely extends the lease is not persisted. The lease is renewed after a third of its duration.");
    stage.ask(B, Command::Renew(None));
    stage.run_ms(31_000);
    stage.say("The store grows and the mirror lags behind. B checks on it at growing intervals.");
    stage.follow(&[B]);
    own(&mut stage, B, B, 4);
    stage.run_ms(40_000);
    stage
        .say("B stops using the mirror. The store is evicted, and deleted after the grace period.");
    stage.follow(&[A, B]);
    stage.ask(B, Command::Leave(stage.id(A)));
    stage.run_ms(120_000);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn owners_are_refused() {
    let mut stage = mirror(&[], AUDIT_EVERY_MS);
    stage.say("B is unknown to the mirror. It retries at growing intervals, and is disconnected.");
    uses(&mut stage, B, A, None);
    stage.run_ms(11_000);
    stage.say("B gets a quota that is too small for a store, and then most of the mirror's space.");
    let trust = |stage: &mut Stage<MirrorHost>, n, quota_bytes| {
        stage.ask(A, Command::Trust { node: stage.id(n), trust: Some(Trust { quota_bytes }) });
        uses(stage, n, A, None);
    };
    trust(&mut stage, B, Some(NEW_STORE_BYTES - 1));
    trust(&mut stage, B, Some(6 * MB));
    stage.say("A quota is a reservation, so the default quota no longer fits. C gives up.");
    trust(&mut stage, C, None);
    stage.unlink(A, C);
    stage.ask(C, Command::Leave(stage.id(A)));
    stage.say("B is no longer trusted. Its quota is persisted, and its lease is not renewed.");
    stage.ask(A, Command::Trust { node: stage.id(B), trust: None });
    stage.ask(B, Command::Renew(None));
    stage.run_ms(100);
    stage.say("C is not a mirror.");
    uses(&mut stage, D, C, None);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_token_lets_a_stranger_in() {
    let mut stage = mirror(&[], AUDIT_EVERY_MS);
    let token = |stage: &Stage<MirrorHost>, by: usize, for_ms: u64| {
        let (mirror, owner, address) = (stage.id(A), stage.id(B), "a:1".to_owned());
        let (quota_bytes, until) = (Some(3 * MB), WallTime(stage.wall().0 + for_ms));
        let token = Token { mirror, address, owner, quota_bytes, until };
        Some(Signed::sign(&stage.identities[by], Statement::Token(token)))
    };
    let (good, forged, old) =
        (token(&stage, A, 60_000), token(&stage, B, 60_000), token(&stage, A, 0));
    stage.say(
        "Three invalid tokens: one for another owner, one not signed by the mirror, and one expired.",
    );
    uses(&mut stage, C, A, good.clone());
    stage.stop(C);
    uses(&mut stage, B, A, forged);
    uses(&mut stage, B, A, old);
    stage.say("A valid token grants its quota, and B is admitted.");
    uses(&mut stage, B, A, good);
    stage.run_ms(11_000);
    stage.say("B's tokens are revoked. A token issued later is valid.");
    let mut tokens = Tokens::default();
    tokens.take_back(stage.id(B));
    stage.ask(A, Command::Tokens(tokens.clone()));
    stage.ask(B, Command::Renew(Some(stage.id(A))));
    stage.run_ms(100);
    let new = token(&stage, A, 60_000);
    tokens.give(new.clone().expect("a token"), stage.wall());
    stage.ask(A, Command::Tokens(tokens));
    uses(&mut stage, B, A, new);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_mirror_is_audited() {
    let mut stage = mirror(&[B], AUDIT_EVERY_MS);
    uses(&mut stage, B, A, None);
    stage.count(&["Ask", "Receipt", "Held", "Leased", "Keep", "Describe", "record", "Forget"]);
    let audit = |stage: &mut Stage<MirrorHost>, sentence: &str, ms: u64| {
        stage.say(sentence);
        stage.ask(B, Command::Audit(None));
        stage.run_ms(ms);
    };
    audit(&mut stage, "The mirror returns a part of each sampled entry.", 100);
    stage.host.held = entries(&stage, 3, "red");
    audit(&mut stage, "The mirror returns the wrong entries.", 100);
    stage.host.held = entries(&stage, 1, "green");
    audit(
        &mut stage,
        "The mirror is missing some entries. The same audit is sent three times in total.",
        61_000,
    );
    stage.host.held = stage.host.own.clone();
    stage.message_hook = |_, _, message| !matches!(message, Message::Shown { .. });
    audit(
        &mut stage,
        "The mirror does not reply, and then the link breaks. It replies on the next link.",
        31_000,
    );
    stage.unlink(A, B);
    stage.ask(B, Command::Audit(None));
    stage.message_hook = |_, _, _| true;
    stage.link(A, B);
    stage.run_ms(100);
    stage.host.own.clear();
    audit(&mut stage, "The owner has pruned the entries that it would compare.", 100);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_mirror_does_not_answer() {
    let mut stage = mirror(&[B], 60_000);
    uses(&mut stage, B, A, None);
    stage.follow(&[B]);
    stage.say("B restarts. It connects to its mirror, and audits it periodically.");
    stage.start(B);
    own(&mut stage, B, B, 3);
    stage.run_ms(89_000);
    stage.say("The mirror does not reply. B retries at growing intervals, and stops auditing when the lease expires.");
    stage.message_hook = |from, _, _| from != A;
    stage.run_ms(150_000);
    stage.say("A receipt does not match its signature.");
    stage.message_hook = |_, _, message| {
        if let Message::Receipt(Signed { statement: Statement::Receipt(receipt), .. }) = message {
            receipt.lease_ms += 1;
        }
        true
    };
    stage.ask(B, Command::Renew(None));
    stage.run_ms(100);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_lease_ends_and_the_store_is_collected() {
    let mut stage = mirror(&[B, C], AUDIT_EVERY_MS);
    uses(&mut stage, B, A, None);
    measure(&mut stage, B, 4 * MB);
    stage.say("B is offline, and its lease expires. The store remains while there is space.");
    stage.unlink(A, B);
    stage.run_ms(130_000);
    stage.say("C's store grows beyond the watermark. Unleased stores are evicted first.");
    uses(&mut stage, C, A, None);
    measure(&mut stage, C, 5 * MB + 1);
    stage.say("B returns within the grace period. It is notified, requests a lease, and the store is restored.");
    measure(&mut stage, C, MB);
    stage.link(A, B);
    stage.run_ms(2_000);
    stage.say("Now only a store that exceeds its owner's quota can be evicted.");
    measure(&mut stage, C, 6 * MB);
    stage.run_ms(1_000);
    stage.stop(C);
    stage.follow(&[A]);
    stage.run_ms(20_000);
    stage.note(A, "has deleted", &stage.machine(A).gone());
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn two_owners_share_a_store() {
    let mut stage = mirror(&[B, C], AUDIT_EVERY_MS);
    uses(&mut stage, B, A, None);
    own(&mut stage, C, B, 3);
    stage.follow(&[A]);
    stage.say("C leases the same store as B. The store remains when B leaves.");
    uses(&mut stage, C, A, None);
    stage.ask(B, Command::Leave(stage.id(A)));
    stage.run_ms(100);
    stage.say("C has a second store, so the first must leave space for it.");
    own(&mut stage, C, C, 3);
    stage.run_ms(100);
    stage
        .say("The operator evicts the second store. The notice is lost, and resent when C audits.");
    stage.follow(&[A, C]);
    stage.message_hook = |_, _, _| false;
    stage.ask(A, Command::Evict(founding(&stage, C).store()));
    stage.message_hook = |_, _, _| true;
    stage.ask(C, Command::Audit(None));
    stage.run_ms(100);
    stage.say("The mirror becomes a member of the other store, and can no longer mirror it.");
    own(&mut stage, A, B, 3);
    own(&mut stage, C, B, 3);
    stage.run_ms(100);
    insta::assert_snapshot!(stage.transcript());
}

#[test]
fn a_mirror_starts_again() {
    let mut stage = mirror(&[B, C], AUDIT_EVERY_MS);
    uses(&mut stage, B, A, None);
    uses(&mut stage, C, A, None);
    stage.run_ms(61_000);
    stage.ask(C, Command::Leave(stage.id(A)));
    stage.run_ms(100);
    stage.stop(A);
    stage.run_ms(20_000);
    stage.say(
        "A was down for 20 s, which do not count against leases. It admits no owner until its \
         host has reported the stores on disk.",
    );
    stage.start(A);
    stage.ask(A, Command::Members(vec![stage.id(B)]));
    stage.link(A, B);
    stage.run_ms(100);
    stage.say("One store on disk has no lease record. It is retained without an owner.");
    for founder in [B, C, D] {
        stage.ask(A, Command::Found { founding: founding(&stage, founder), bytes: MB });
    }
    stage.ask(A, Command::Surveyed);
    stage.run_ms(21_000);
    stage.say("The operator frees as much space as possible.");
    stage.ask(A, Command::Collect { low_bytes: 0 });
    insta::assert_snapshot!(stage.transcript());
}
