//! The policy's promises, checked for all short keys over a small alphabet.

use alloc::vec;

use super::*;

const PERMISSIONS: [Permission; 7] = [
    Permission::Known,
    Permission::Read,
    Permission::Write,
    Permission::ReadAll,
    Permission::WriteAll,
    Permission::Call,
    Permission::Owner,
];

fn keys(max_length: usize) -> Vec<Vec<u8>> {
    let mut all = vec![Vec::new()];
    for _ in 0..max_length {
        let longer = |key: &Vec<u8>| [0, 1, 254, 255].map(|byte| [&key[..], &[byte]].concat());
        all = all.iter().flat_map(longer).chain([Vec::new()]).collect();
    }
    all
}

fn token(prefix: &[u8], reads: bool, writes: bool) -> Principal<'_> {
    Principal::Token { id: "me", prefix, reads, writes }
}

#[test]
fn a_range_is_allowed_exactly_if_each_of_its_keys_is() {
    let short = keys(2);
    // The successors of 1 complete the alphabet, as keys that a range can include.
    let probes: Vec<_> =
        keys(3).into_iter().chain(short.iter().map(|it| [&it[..], &[2]].concat())).collect();
    for prefix in &short {
        let may = |resource: Resource<'_>| {
            authorize(token(prefix, true, true), Permission::Read, &[resource]).is_ok()
        };
        for start in &short {
            let ends = short.iter().filter(|end| *end > start).map(|end| Some(&end[..]));
            for end in ends.chain([None]) {
                let is_in = |key: &&Vec<u8>| *key >= start && end.is_none_or(|end| &key[..] < end);
                let each = probes.iter().filter(is_in).all(|key| may(Resource::Name(key)));
                assert_eq!(
                    may(Resource::Range { start, end }),
                    each,
                    "{prefix:?} {start:?} {end:?}"
                );
            }
        }
    }
}

#[test]
fn a_restriction_never_adds_a_right() {
    let names = keys(2);
    for (permission, name) in
        PERMISSIONS.iter().flat_map(|it| names.iter().map(move |name| (*it, name)))
    {
        let may = |principal| authorize(principal, permission, &[Resource::Name(name)]).is_ok();
        assert!(may(Principal::Owner) && !may(Principal::Anonymous));
        for prefix in &names {
            let shorter = &prefix[..prefix.len().saturating_sub(1)];
            let full = may(token(prefix, true, true));
            assert!(!full || may(token(shorter, true, true)));
            assert!(full || !(may(token(prefix, false, true)) || may(token(prefix, true, false))));
        }
    }
}

#[test]
fn an_application_has_the_prefixes_that_it_was_granted() {
    let granted = ["flags/".to_owned()];
    let app = Principal::App { prefix: "shop/", granted: &granted };
    let writes = |resource| authorize(app, Permission::Write, &[resource]).is_ok();
    assert!(writes(Resource::Name(b"shop/a")) && writes(Resource::Name(b"flags/a")));
    assert!(writes(Resource::Range { start: b"flags/", end: Some(b"flags0") }));
    assert!(!writes(Resource::Name(b"mail/a")));
    assert!(!writes(Resource::Range { start: b"flags/", end: Some(b"shop0") }));
    assert_eq!(authorize(app, Permission::ReadAll, &[]), Err(Denial::Restricted));
}

#[test]
fn only_the_owner_reaches_what_runs_the_cluster() {
    let attached = vec![b".quorate/app/shop".to_vec()];
    let lease = Lease { granted_to: Some(b"me".to_vec()), is_chosen: false, attached };
    let everything = [String::new()];
    let app = Principal::App { prefix: "shop/", granted: &everything };
    let others = [token(b"", true, true), token(b".", true, true), app];
    for principal in others {
        assert!(authorize(principal, Permission::Owner, &[]).is_err());
        for resource in [Resource::Name(b".quorate/tokens/1"), Resource::Lease(&lease)] {
            assert!(PERMISSIONS.iter().all(|it| authorize(principal, *it, &[resource]).is_err()));
        }
    }
}

#[test]
fn a_prefix_covers_only_its_own_leases() {
    let may = |granted_to: Option<&[u8]>, is_chosen, key: &[u8]| {
        let granted_to = granted_to.map(<[u8]>::to_vec);
        let lease = Lease { granted_to, is_chosen, attached: vec![key.to_vec()] };
        authorize(token(b"a/", true, true), Permission::Write, &[Resource::Lease(&lease)]).is_ok()
    };
    assert!(may(Some(b"me"), false, b"a/1") && may(None, true, b"a/1"));
    assert!(!may(Some(b"other"), false, b"a/1") && !may(None, false, b"a/1"));
    assert!(!may(None, true, b"b/1"));
}

#[test]
fn what_a_token_changes_or_is_denied_leaves_a_trail() {
    for permission in PERMISSIONS {
        let writes = matches!(permission, Permission::Write | Permission::WriteAll);
        assert_eq!(trail(token(b"", true, true), permission, false) == Trail::Line, writes);
        assert_eq!(
            trail(Principal::App { prefix: "a/", granted: &[] }, permission, true),
            Trail::Record
        );
        // Anyone could fill the log otherwise.
        assert_eq!(trail(Principal::Anonymous, permission, true), Trail::None);
    }
}

#[test]
fn a_user_may_use_a_range_exactly_if_its_roles_cover_each_key() {
    let key = |number: u8| vec![number];
    let ends = |start: u8| (start + 1..6).map(Some).chain([None]);
    let ranges: Vec<_> =
        (1..6).flat_map(|start| ends(start).map(move |end| (start, end))).collect();
    let has =
        |(start, end): (u8, Option<u8>), it: u8| start <= it && end.is_none_or(|end| it < end);
    for granted in ranges.iter().flat_map(|one| ranges.iter().map(|other| [*one, *other])) {
        let reads = granted.map(|(start, end)| (key(start), end.map(key))).to_vec();
        let rights = Rights::new("ada".into(), false, reads, Vec::new());
        let may = |permission, resource: Resource<'_>| {
            authorize(Principal::User(&rights), permission, &[resource]).is_ok()
        };
        for &(start, end) in &ranges {
            let is_granted = |it| granted.iter().any(|range| has(*range, it));
            let each = (1..7).filter(|it| has((start, end), *it)).all(is_granted);
            let end = end.map(key);
            let range = Resource::Range { start: &[start], end: end.as_deref() };
            assert_eq!(may(Permission::Read, range), each, "{granted:?} {range:?}");
            assert_eq!(may(Permission::Read, Resource::Name(&[start])), is_granted(start));
            assert!(!may(Permission::Write, range) && !may(Permission::Owner, range));
        }
    }
}

#[test]
fn a_user_may_end_only_a_lease_whose_keys_it_may_all_delete() {
    let writes = vec![(b"a".to_vec(), Some(b"b".to_vec())), (b"c".to_vec(), None)];
    let rights = Rights::new("ada".into(), false, Vec::new(), writes);
    let may = |keys: &[&[u8]]| {
        let attached = keys.iter().map(|key| key.to_vec()).collect();
        let lease = Lease { granted_to: None, is_chosen: true, attached };
        authorize(Principal::User(&rights), Permission::Write, &[Resource::Lease(&lease)]).is_ok()
    };
    assert!(may(&[b"a", b"c"]) && !may(&[b"a", b"b", b"c"]));
}
