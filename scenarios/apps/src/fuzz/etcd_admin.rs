//! An operator changes etcd's users, members and alarms at random. Each change is stored and read back.

use std::collections::{BTreeMap, BTreeSet};

use quorate_access::{Permission, Principal, Resource, authorize};
use quorate_core::machine::NodeId;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::condition::{Alarm, Condition, Effect, Expected, MAX_ALARMS, Start};
use quorate_etcd_admin::members::{MAX_MEMBERS, Member, Members, Stage};
use quorate_etcd_admin::users::{Change, Keys, MAX_NAME_BYTES, Mode, ROOT, User, Users};
use quorate_sim::{Rng, ensure};

use super::{Mark, check_equal};

const KEYS: [&[u8]; 6] = [b"", b"\0", b"a", b"a\0", b"b", b"c"];
const NAMES: [&str; 5] = [ROOT, ROOT, "app", "ä", ""];

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    users(rng, mark)?;
    members(rng)?;
    alarms(rng)?;
    snapshot(rng)?;
    founding(rng)
}

fn founding(rng: &mut Rng) -> Result<(), String> {
    let count = rng.any(&[3, 4, 5, 5, MAX_MEMBERS]);
    let member = |id: usize| Member::new(id as u64, vec![format!("h{id}")], Stage::Initial);
    let mut members = Members::default();
    let added = (0..count)
        .chain((count == MAX_MEMBERS).then_some(count))
        .filter(|id| members.add(member(*id), &[]).is_ok());
    check_equal("members are added up to their limit", added.count(), count)?;
    let needed = (1..=count).find(|voters| members.has_formed(*voters));
    check_equal("clients wait for a majority of the initial members", needed, Some(count / 2 + 1))?;
    let node = NodeId([1; 32]);
    let first = member(0);
    for urls in [&first.peer_urls, &member(1).peer_urls] {
        check_equal(
            "a node keeps its place",
            members.claim(node, urls, &[]).map(|it| it.id),
            Ok(0),
        )?;
    }
    check_equal("an admitted node starts", members.start(node, &first, &[]), Ok(()))?;
    let former = [&[node][..], &[]].map(|seated| members.predecessor(&first.peer_urls, seated));
    check_equal("only a node that has lost its seat is replaced", former, [None, Some(node)])?;
    let added = members.add(member(0), &[]).map(|()| members.predecessor(&first.peer_urls, &[]));
    check_equal("a lost member's address can be used again, and replaces it once", added, Ok(None))
}

/// Returns whether a change must be refused for its names or keys.
fn is_invalid(change: &Change, users: &Users) -> bool {
    match change {
        Change::AddUser(name, _) | Change::AddRole(name) => {
            name.is_empty() || name.len() > MAX_NAME_BYTES
        }
        Change::GrantRole(_, role) => role != ROOT && !users.roles.contains_key(role),
        Change::GrantPermission(_, (start, end), _) => start == end && end[..] != [0],
        _ => false,
    }
}

/// Returns whether a change only adds to what exists, and must therefore be accepted.
fn is_addition(change: &Change, users: &Users) -> bool {
    match change {
        Change::AddUser(name, _) => !users.users.contains_key(name),
        Change::AddRole(name) => !users.roles.contains_key(name),
        Change::GrantRole(name, _) | Change::ChangePassword(name, _) => {
            users.users.contains_key(name)
        }
        Change::GrantPermission(role, (start, end), _) => {
            users.roles.contains_key(role) && !start.is_empty() && (end.is_empty() || start < end)
        }
        _ => false,
    }
}

fn stored<R: Record>(record: &R) -> Result<R, String> {
    R::decode(&record.encode()).ok_or_else(|| format!("{} must be readable", R::KEY))
}

fn draw_change(rng: &mut Rng, step: u8) -> Change {
    let [name, role] = [(); 2].map(|()| rng.any(&NAMES).repeat(if step == 99 { 200 } else { 1 }));
    let user = User::new(Some(step.to_string()), [step; 32]);
    let keys = (rng.any(&KEYS).to_vec(), rng.any(&KEYS).to_vec());
    match rng.below(20) {
        0 => Change::Disable,
        1 => Change::ChangePassword(name, user),
        2 => Change::DeleteUser(name),
        3 => Change::DeleteRole(role),
        4 => Change::RevokeRole(name, role),
        5..7 => Change::Enable,
        7..9 => Change::AddUser(name, user),
        9..11 => Change::AddRole(role),
        11..14 => Change::GrantRole(name, role),
        14..17 => Change::RevokePermission(role, keys),
        _ => Change::GrantPermission(
            role,
            keys,
            rng.any(&[Mode::Read, Mode::Write, Mode::ReadWrite]),
        ),
    }
}

/// Returns whether `user` may use `key`, from the accepted changes: each grant counts until it is undone.
fn is_granted(accepted: &[Change], user: &str, key: &[u8], excluded: Mode) -> bool {
    let has_role = |role: &str| {
        let latest = accepted.iter().rev().find_map(|change| match change {
            Change::GrantRole(name, it) if name == user && it == role => Some(true),
            Change::RevokeRole(name, it) if name == user && it == role => Some(false),
            Change::DeleteUser(name) if name == user => Some(false),
            Change::DeleteRole(it) if it == role => Some(false),
            _ => None,
        });
        latest == Some(true)
    };
    let covers = |(start, end): &Keys| match end[..] {
        [] => key == &start[..],
        _ => &start[..] <= key && (end[..] == [0] || key < &end[..]),
    };
    let mut permissions = BTreeMap::new();
    for change in accepted {
        match change {
            Change::GrantPermission(role, keys, mode) => {
                permissions.extend([((role, keys), *mode)]);
            }
            Change::RevokePermission(role, keys) => permissions.retain(|it, _| *it != (role, keys)),
            Change::DeleteRole(role) => permissions.retain(|(it, _), _| *it != role),
            _ => {}
        }
    }
    let mut usable = permissions.into_iter().filter(|(_, mode)| *mode != excluded);
    has_role(ROOT) || usable.any(|((role, keys), _)| covers(keys) && has_role(role))
}

fn check_accepted(change: &Change, before: &Users, after: &Users) -> Result<(), String> {
    ensure(
        !is_invalid(change, before),
        "an invalid change is refused",
        "an error",
        format_args!("{change:?}"),
    )?;
    check_equal("each change takes one revision", after.revision, before.revision + 1)?;
    let (Change::AddUser(name, new) | Change::ChangePassword(name, new)) = change else {
        return Ok(());
    };
    let login = |it: &User| (it.password_hash.clone(), it.credential());
    check_equal(
        "a user has its latest password",
        after.users.get(name).map(login),
        Some(login(new)),
    )
}

fn users(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut users = Users::default();
    let mut accepted = Vec::new();
    let mut logins: Vec<(String, &str, u64)> = Vec::new();
    for step in 0..200 {
        let change = draw_change(rng, step);
        let before = users.clone();
        if users.apply(change.clone()).is_err() {
            check_equal("a refused change has no effect", &users, &before)?;
            let is_valid = is_addition(&change, &users) && !is_invalid(&change, &users);
            let refused = format_args!("{change:?} is refused");
            ensure(!is_valid, "a valid change is accepted", "success", refused)?;
            continue;
        }
        users = stored(&users)?;
        check_accepted(&change, &before, &users)?;
        let is_enabled = matches!(change, Change::Enable)
            || before.is_enabled && !matches!(change, Change::Disable);
        check_equal(
            "authentication is on from `auth enable` to `auth disable`",
            users.is_enabled,
            is_enabled,
        )?;
        if is_enabled {
            mark("authentication enabled");
            users.rights(ROOT).filter(|it| it.is_root).ok_or("root must never be locked out")?;
        }
        if let Change::ChangePassword(name, _) | Change::DeleteUser(name) = &change {
            logins.iter_mut().filter(|it| it.1 == name.as_str()).for_each(|it| it.2 = 0);
        }
        let mut imported = users.clone();
        imported.require_logins(User::new(Some("imported".into()), [step; 32]));
        let is_closed = imported.is_enabled && imported.rights(ROOT).is_some_and(|it| it.is_root);
        ensure(is_closed, "an import leaves no key open", "logins", "none")?;
        if is_enabled {
            check_equal("a repeated import changes no user", &imported, &users)?;
        }
        accepted.push(change);
        let now_ms = u64::from(step);
        if let Some((token, name, ends_ms)) = rng.pick(&logins) {
            let promise = "a login ends with its time, its password and its user, and not before";
            check_equal(
                promise,
                users.bearer(token, now_ms),
                (now_ms < *ends_ms).then_some(*name),
            )?;
        }
        let name = rng.any(&NAMES);
        let Some((user, rights)) = users.users.get(name).zip(users.rights(name)) else { continue };
        let ends_ms = now_ms + rng.below(80);
        logins.push((user.token(name, ends_ms), name, ends_ms));
        let key = rng.any(&KEYS[1..]);
        let (permission, excluded) =
            rng.any(&[(Permission::Read, Mode::Write), (Permission::Write, Mode::Read)]);
        let is_allowed =
            authorize(Principal::User(&rights), permission, &[Resource::Name(key)]).is_ok();
        if is_allowed != is_granted(&accepted, name, key, excluded) {
            let outcome = if is_allowed { "allowed" } else { "denied" };
            return Err(format!(
                "a user may use exactly the keys of its roles: {permission:?} of {key:?} is {outcome} for `{name}`"
            ));
        }
    }
    Ok(())
}

/// The host of each member that the operator has added, and its node once it has started.
type Added = BTreeMap<u64, (u64, Option<NodeId>)>;

fn members(rng: &mut Rng) -> Result<(), String> {
    let mut members = Members::default();
    let mut added = Added::new();
    for step in 0..60 {
        let seated: Vec<NodeId> = added.values().filter_map(|(_, node)| *node).collect();
        let host = rng.below(4);
        let scheme = rng.any(&["http://h", "https://H"]);
        let urls = vec![format!("{scheme}{host}:2380{}", rng.any(&["", "/"]))];
        let holder = added.iter().find(|(_, it)| it.0 == host).map(|(id, _)| *id);
        let id = step - rng.below(step.min(12) + 1);
        let new = Member::new(step, urls.clone(), Stage::Added);
        match rng.below(4) {
            0 if rng.one_in(4) && holder.is_none_or(|id| added[&id].1.is_none()) => {
                let node = NodeId([step as u8; 32]);
                let promise = "a node that has joined by other means replaces its announcement";
                check_equal(promise, members.start(node, &new, &seated), Ok(()))?;
                added.retain(|id, _| Some(*id) != holder);
                added.insert(step, (host, Some(node)));
            }
            0 => {
                let result = members.add(new, &seated).ok().map(|()| step);
                check_equal(
                    "a member is added exactly if its address is free",
                    result,
                    holder.is_none().then_some(step),
                )?;
                added.extend(result.map(|id| (id, (host, None))));
            }
            1 => {
                let node = NodeId([step as u8; 32]);
                let place = members.claim(node, &urls, &seated).ok().map(|it| it.id);
                let promise =
                    "an empty node becomes the member at its address, unless that has started";
                check_equal(promise, place, holder.filter(|id| added[id].1.is_none()))?;
                if let Some(id) = place {
                    let again = members.claim(node, &urls, &[&seated[..], &[node]].concat());
                    check_equal("a node may repeat its claim", again.map(|it| it.id), Ok(id))?;
                    let started = members.start(node, &new, &seated);
                    check_equal("an admitted node starts", started, Ok(()))?;
                    added.insert(id, (host, Some(node)));
                }
            }
            2 => {
                let movable = added.get_mut(&id).filter(|_| holder.is_none_or(|it| it == id));
                let moved = members.update(id, &urls, &seated).ok().map(|()| id);
                check_equal(
                    "a member moves exactly to a free address",
                    moved,
                    movable.as_ref().map(|_| id),
                )?;
                movable.into_iter().for_each(|it| it.0 = host);
            }
            _ => {
                let leaving = members.remove(id, &seated).ok();
                check_equal(
                    "a removal names the member's node",
                    leaving,
                    added.get(&id).map(|it| it.1),
                )?;
                match leaving.flatten().filter(|_| rng.one_in(3)) {
                    Some(node) => members.stay(node),
                    None => added.retain(|it, _| *it != id),
                }
            }
        }
        members = stored(&members)?;
        check_list(&members, &added)?;
    }
    Ok(())
}

fn check_list(members: &Members, added: &Added) -> Result<(), String> {
    let seated: Vec<NodeId> = added.values().filter_map(|(_, node)| *node).collect();
    let listed = Vec::from_iter(members.list(&seated).map(|it| (it.id, it.stage)));
    let expected =
        added.iter().map(|(id, it)| (*id, it.1.map_or(Stage::Added, |_| Stage::Started)));
    check_equal(
        "`member list` has those that were added and not removed",
        listed,
        expected.collect(),
    )
}

fn alarms(rng: &mut Rng) -> Result<(), String> {
    const ALARMS: [Alarm; 2] = [Alarm::Corrupt, Alarm::NoSpace];
    let mut condition = Condition::default();
    let mut raised = BTreeSet::new();
    for _ in 0..20 {
        let kind = rng.below(2) as usize;
        let member = rng.below(2);
        let is_confirmed = if rng.one_in(3) {
            raised.insert((kind, member));
            condition.raise(member, ALARMS[kind])
        } else {
            condition.disarm(member, ALARMS[kind]) == raised.remove(&(kind, member))
        };
        is_confirmed.then_some(()).ok_or("`alarm` must report whether it had an effect")?;
        condition = stored(&condition)?;
        check_equal("each raised alarm is listed once", condition.alarms().len(), raised.len())?;
        let worst = raised.first().map(|(kind, _)| ALARMS[*kind]);
        let refusals = [Effect::NeedsSpace, Effect::NeedsNoSpace].map(|it| condition.refuses(it));
        let promise = "any alarm refuses puts, and only CORRUPT refuses deletions";
        check_equal(promise, refusals, [worst, worst.filter(|it| *it == Alarm::Corrupt)])?;
    }
    (0..=MAX_ALARMS as u64).for_each(|member| _ = condition.raise(member, Alarm::NoSpace));
    check_equal("the list of alarms is bounded", condition.alarms().len(), MAX_ALARMS)
}

fn snapshot(rng: &mut Rng) -> Result<(), String> {
    let nodes = [1, 2].map(|n| NodeId([n; 32]));
    let [own, other] = [1, 2].map(|n| Expected::Hash([n; 32]));
    let named = rng.any(&[own, other, Expected::Deleted, Expected::Nothing]);
    let doing = |condition: &Condition, step| {
        nodes.iter().filter(|it| condition.start(**it, named) == step).count()
    };
    let mut condition = stored(&Condition::loading([1; 32], nodes[0]))?;
    check_equal("no member serves a part of a snapshot", doing(&condition, Start::Serve), 0)?;
    check_equal(
        "one member loads the snapshot, if it has the file",
        doing(&condition, Start::Load),
        usize::from(named == own),
    )?;
    condition.finish_loading();
    let promise = "members serve exactly the data that their settings name";
    check_equal(promise, doing(&condition, Start::Serve), 2 * usize::from(named != other))?;
    check_equal(
        promise,
        doing(&Condition::default(), Start::Serve),
        2 * usize::from(named == Expected::Nothing),
    )
}
