//! Whom a mirror admits after a key rotation, a replacement, or on another mirror's word, and what
//! it evicts from owners that share stores.

use quorate_app_scenarios::fuzz::Mark;
use quorate_core::identity::Identity;
use quorate_core::machine::{Input, NodeId, WallTime};
use quorate_core::mirror::accounting::{Reason, Refusal, Trust};
use quorate_core::mirror::statement::{Notice, Signed, Statement, Token};
use quorate_core::mirror::tokens::Tokens;
use quorate_core::mirror::{Command, Message};
use quorate_sim::{Rng, ensure, require};

use super::{LEASE_MS, Pair, STORES, TERMS, UNIT, founding, identity, remembered, store};

impl Pair {
    fn token(&self, signer: &Identity, quota_bytes: Option<u64>, until: WallTime) -> Signed {
        let [owner, mirror] = self.ids;
        let token = Token { mirror, address: String::new(), owner, quota_bytes, until };
        Signed::sign(signer, Statement::Token(token))
    }

    fn quota(&self) -> Option<u64> {
        Some(self.accounting().account(&self.ids[0])?.quota_bytes)
    }

    /// Returns the priority and the remaining time of each lease.
    fn promises(&self) -> Vec<(u8, u64)> {
        let leases = self.accounting().stores().flat_map(|(_, store)| store.owners());
        leases.map(|(_, it)| (it.priority, it.until_ms - self.machines[1].ms())).collect()
    }

    /// Returns a mirror of the same bucket, which the owner has asked for a lease.
    fn neighbour(&self) -> Pair {
        let mut other = Pair::new();
        other.now = self.now;
        other.share(self);
        other.use_mirror(None);
        other
    }

    fn share(&mut self, other: &Pair) {
        self.command(1, Command::Shared(vec![(NodeId([9; 32]), other.machines[1].admissions())]));
    }
}

pub(super) fn check_keys(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::new();
    let keys = [2, 3, 4, 5].map(identity);
    let rotations = rng.any(&[1, 2]);
    let is_in_window = rng.one_in(2);
    let until = WallTime(if is_in_window { 5_000 } else { 0 });
    let rotate =
        |so_far: Identity, key: &Identity| so_far.rotate(key.clone(), until).expect("a new key");
    pair.command(1, Command::Keys(keys[1..=rotations].iter().fold(identity(2), rotate)));
    let signer = rng.below(4) as usize;
    let signed = pair.token(&keys[signer], None, WallTime(1 << 40));
    let is_listed = signer <= rotations && rng.one_in(2);
    if is_listed {
        let mut tokens = Tokens::default();
        tokens.give(signed.clone(), WallTime(0));
        pair.command(1, Command::Tokens(tokens));
    }
    pair.use_mirror(Some(signed));
    let counts = is_listed || signer == rotations || (signer + 1 == rotations && is_in_window);
    let side = pair.machines[0].sides().next().ok_or("an owner lists its mirror")?;
    let expected = if counts { Ok(()) } else { Err(Some(Refusal::TokenInvalid)) };
    let promise = "a token of an old key counts only in the window, or if the mirror issued it";
    require(promise, &expected, &side.receipt.as_ref().map(drop).ok_or(side.refusal))
}

pub(super) fn check_grants(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::new();
    let node = pair.ids[0];
    let quota_bytes = rng.any(&[None, Some(30 * UNIT)]);
    let token = pair.token(&identity(2), quota_bytes, WallTime(4 * LEASE_MS));
    let mut given = Tokens::default();
    given.give(token.clone(), WallTime(0));
    let mut revoked = given.clone();
    revoked.take_back(node);
    let [admit, dismiss] = rng.any(&[
        [Some(Trust { quota_bytes }), None].map(|trust| Command::Trust { node, trust }),
        [vec![node], Vec::new()].map(Command::Members),
        [given, revoked].map(Command::Tokens),
    ]);
    let token = matches!(admit, Command::Tokens(_)).then_some(token);
    let may_expire = token.is_some();
    pair.command(1, admit);
    pair.use_mirror(token);
    pair.select(rng);
    pair.advance(rng.below(2 * LEASE_MS));
    pair.select(rng);

    let mut replacement = Pair::new();
    replacement.now = replacement.now.after_ms(rng.below(LEASE_MS));
    let mirror = &pair.machines[1];
    require(
        "the bucket lists every leased store",
        &pair.leased().len(),
        &mirror.leases().store_count(),
    )?;
    let is_stale = replacement.machines[1].leases().differ_from(&mirror.leases());
    ensure(is_stale, "changed leases are stored again", "a difference", "none")?;
    replacement.command(1, Command::TakeOver((mirror.admissions(), mirror.leases()).into()));
    require(
        "a replacement serves every leased store",
        &pair.leased().len(),
        &replacement.limits.len(),
    )?;
    if rng.one_in(2) {
        replacement.restart(1);
    }
    require(
        "a replacement keeps each lease for its time",
        &pair.promises(),
        &replacement.promises(),
    )?;
    require("a replacement keeps each quota", &pair.quota(), &replacement.quota())?;
    require(
        "a replacement trusts the same owners",
        pair.accounting().trusted(),
        replacement.accounting().trusted(),
    )?;

    let mut neighbour = pair.neighbour();
    require(
        "the mirrors of a bucket admit the same owners, on the same terms",
        &pair.quota(),
        &neighbour.quota(),
    )?;
    let promise = "an owner is admitted only while some mirror has grounds of its own";
    require(promise, &None, &neighbour.neighbour().quota())?;
    if may_expire && rng.one_in(2) {
        neighbour.advance(4 * LEASE_MS);
    } else {
        pair.command(1, dismiss);
    }
    neighbour.share(&pair);
    neighbour.advance(LEASE_MS + 1);
    require(promise, &None, &neighbour.quota())
}

pub(super) fn check_eviction(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::new();
    let owners = [10, 11, 12].map(|n| NodeId([n; 32]));
    pair.command(1, Command::Members(owners.into()));
    for serial in 0..8 {
        let founding = founding(rng.below(STORES.end.into()) as u8);
        let message = Message::Ask {
            serial,
            founding,
            contacts: Vec::new(),
            priority: rng.any(&[0, 1]),
            token: None,
        };
        pair.step(1, Input::Message { from: rng.any(&owners), message });
    }
    for store in (0..STORES.end).map(store) {
        pair.command(
            1,
            Command::Measured { store, bytes: (1 + rng.below(15)) * UNIT, active: false },
        );
    }
    let before = pair.accounting().clone();
    pair.command(1, Command::Collect { low_bytes: 0 });
    for (owner, account) in before.accounts() {
        let mut used = account.measured_bytes;
        for eviction in pair.machines[1].evictions().filter(|it| it.owner == Some(*owner)) {
            mark("over quota");
            let actual = format_args!("it lost a store at {used} bytes");
            ensure(
                used > TERMS.owner_quota_bytes,
                "an owner within its quota loses no store",
                "no eviction",
                actual,
            )?;
            used -= eviction.bytes;
        }
        let kept = pair.accounting().account(owner).map_or(0, |it| it.measured_bytes);
        require("an owner loses only the stores of its notices", &used, &kept)?;
    }
    Ok(())
}

pub(super) fn check_notices(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::trusted();
    let token = pair.token(&identity(2), None, WallTime(1 << 40));
    for _ in 0..8 {
        pair.select(rng);
        pair.advance(rng.any(&[1, 1, 1, 61]) * LEASE_MS);
        let store = store(rng.any(&Vec::from_iter(pair.leased().into_keys().chain([0]))));
        pair.command(1, Command::Measured { store, bytes: UNIT, active: true });
        let before = pair.leased();
        for message in [
            Message::Receipt(token.clone()),
            Message::Notice(token.clone()),
            Message::Noted(u64::MAX),
        ] {
            let at = rng.below(2) as usize;
            pair.step(at, Input::Message { from: pair.ids[1 - at], message });
        }
        require("a message of the wrong kind changes no lease", &before, &pair.leased())?;
        let is_leased =
            pair.accounting().get(&store).is_some_and(|it| it.owners().next().is_some());
        pair.command(1, Command::Evict(store));
        pair.restart(1);
        pair.link(true);
        let latest = pair.machines[1].evictions().last().map(|it| (it.store, it.told));
        if is_leased {
            require(
                "an eviction is recorded, and its owner is notified",
                &Some((store, true)),
                &latest,
            )?;
        }
        require(
            "a mirror's journal has only live records",
            &pair.machines[1].records(),
            &pair.records[1].len(),
        )?;
    }
    let notice = Signed::sign(
        &identity(2),
        Statement::Notice(Notice {
            mirror: pair.ids[1],
            owner: pair.ids[0],
            store: store(0),
            serial: 0,
            reason: Reason::Operator,
            bytes: 0,
            at: WallTime(0),
        }),
    );
    let read = [&token, &notice]
        .map(|it| it.to_string().parse::<Signed>().ok().filter(|it| it.is_signed(remembered)));
    require("only a token is read as one", &[Some(token), None], &read)
}
