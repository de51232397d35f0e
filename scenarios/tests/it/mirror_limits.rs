//! Checks a mirror's large limits, which no run approaches: the last item that fits is accepted,
//! the next is refused, and existing ones are unaffected.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::mirror::accounting::{Accounting, Lease, Refusal, Terms};
use quorate_core::mirror::statement::{Signed, Statement, Token};
use quorate_core::mirror::tokens::Tokens;
use quorate_core::store::Founding;

const STORES: usize = 100_000;
/// The limit on stores per owner, tokens, and owners with revoked tokens.
const MANY: usize = 10_000;

fn node(n: usize) -> NodeId {
    NodeId(std::array::from_fn(|at| (n >> (at % 4 * 8)) as u8))
}

fn founding(n: usize) -> Founding {
    Founding { founder: NodeId([1; 32]), nonce: (n as u128).to_le_bytes() }
}

#[test]
fn stores_are_limited_per_owner_and_per_mirror() {
    let mut accounting = Accounting::new(Terms::of(1 << 50));
    let lease = Lease { until_ms: 1, priority: 0, ended: false };
    let may = |accounting: &Accounting, owner, store| {
        accounting.may_lease(&node(owner), &founding(store).store(), None)
    };
    for n in 0..STORES {
        if n == MANY - 1 || n == STORES - 1 {
            assert_eq!(may(&accounting, n / MANY, n), Ok(()), "the last store within a limit");
        }
        accounting.hold(founding(n), Vec::new(), 0);
        if n < MANY {
            accounting.lease(node(0), founding(n).store(), lease, None);
        }
    }
    let is = [(0, MANY), (0, 0), (1, STORES), (1, MANY)]
        .map(|(owner, store)| may(&accounting, owner, store));
    assert_eq!(is, [Err(Refusal::TooMany), Ok(()), Err(Refusal::TooMany), Ok(())]);
}

#[test]
fn tokens_and_revocations_are_limited() {
    let identity = Identity::from_seed([1; 32]);
    let token = |until| {
        let (mirror, address, until) = (identity.id(), String::new(), WallTime(until));
        let token = Token { mirror, address, owner: node(0), quota_bytes: None, until };
        Signed::sign(&identity, Statement::Token(token))
    };
    // Decode the tokens as from the operator's file, because issuing them one by one is too slow.
    let given = BTreeMap::from([(node(0), vec![token(5); MANY - 1])]);
    let file = postcard::to_vec(&(given, (1..MANY).map(node).collect::<BTreeSet<_>>()));
    let tokens = postcard::from_bytes::<Tokens>(&file.expect("the tokens can be encoded"));
    let mut tokens = tokens.expect("the token file must be readable");
    let given = [1, 1, 5]
        .map(|now| (tokens.give(token(9), WallTime(now)), tokens.iter(WallTime(0)).count()));
    assert_eq!(given, [(true, MANY), (false, MANY), (true, 2)], "(issued, tokens listed)");
    assert_eq!([MANY, 0, 1].map(|n| tokens.take_back(node(n))), [true, false, true]);
}
