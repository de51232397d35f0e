//! Handles `quorate mirror` requests on a running node, both as a mirror and as a user of mirrors.

pub(crate) mod backup;
pub(crate) mod recovery;
pub mod stores;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, bug};
use quorate_core::membership::State;
use quorate_core::mirror::accounting::{Accounting, MAX_TRUSTED, MirroredStore, Refusal, Trust};
use quorate_core::mirror::audit::Verdict;
use quorate_core::mirror::statement::{Signed, Token};
use quorate_core::mirror::{
    Command, Entitled, MAX_MIRRORS, Mirror as Machine, Selection, Side, Using,
};
use quorate_core::store::Change;
use quorate_core::ticket::TicketError;
use quorate_runtime_tokio::host::handle::Stopped;
use quorate_runtime_tokio::mirror::{Mirror, TokenError};

use super::failures::write_failure;
use super::handles::{NodeHandles, Replies, send};
use super::ids::{check_prefix_length, full_id};
use super::nodes::resolve_strictly;
use super::protocol::mirror::{
    EvictionDoc, GivenDoc, GoingDoc, GoneDoc, HeldDoc, LeaseDoc, MirrorAnswer, MirrorDoc,
    MirrorRequest, OwnerDoc, ReturnDoc, SharedDoc, SideDoc,
};
use super::protocol::{Code, Failure, Reply};

/// Maximum time to wait for a mirror's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// Executes a mirror request and sends its replies.
#[allow(clippy::too_many_lines, reason = "one short match arm for each of many requests")]
pub(super) async fn answer(
    handles: &NodeHandles,
    request: MirrorRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let Some(mirror) = &handles.mirror else { return Err(Stopped.into()) };
    let answers = match request {
        MirrorRequest::Status { owner, store } => status(mirror, owner, store).await?,
        MirrorRequest::Trust { node, quota_bytes, trusted } => {
            is_mirror(mirror).await?;
            let node = if trusted {
                full_id(&node)?
            } else {
                resolve_owner(handles, mirror, &node).await?
            };
            let trust = trusted.then_some(Trust { quota_bytes });
            check_quota(mirror, node, quota_bytes.filter(|_| trusted)).await?;
            mirror.command(Command::Trust { node, trust }).await?;
            let query = move |machine: &Machine| {
                machine
                    .accounting()
                    .is_some_and(|accounting| accounting.trusted().contains_key(&node))
            };
            let wanted = trusted;
            let trusted = mirror.look(query).await?;
            if wanted && !trusted {
                let message = format!("the limit of {MAX_TRUSTED} trusted nodes has been reached");
                return Err(Failure::refused(message));
            }
            let shared_by = shared_by(mirror, node).await?;
            vec![MirrorAnswer::Trusted { node: node.to_string(), trusted, shared_by }]
        }
        MirrorRequest::Token { node, quota_bytes, lifetime_ms } => {
            is_mirror(mirror).await?;
            let node = full_id(&node)?;
            let lifetime = Duration::from_millis(lifetime_ms);
            let token = mirror.give_token(node, quota_bytes, lifetime).await;
            let token = token.map_err(token_failure)?.ok_or_else(|| {
                Failure::unreachable(
                    "this node has no listen address, so a token holder could not connect to it",
                )
            })?;
            vec![MirrorAnswer::Token { node: node.to_string(), token: token.to_string() }]
        }
        MirrorRequest::Tokens => {
            is_mirror(mirror).await?;
            let given = |token: Token| GivenDoc {
                node: token.owner.to_string(),
                quota_bytes: token.quota_bytes,
                until_ms: token.until.0,
            };
            mirror.tokens().await.into_iter().map(given).map(MirrorAnswer::Given).collect()
        }
        MirrorRequest::TakeBack { node } => {
            is_mirror(mirror).await?;
            let node = resolve_owner(handles, mirror, &node).await?;
            mirror.take_tokens_back(node).await.map_err(token_failure)?;
            let stores = with_accounting(mirror, move |_, accounting| {
                let stores = accounting.account(&node).map(|account| account.stores.iter());
                stores.into_iter().flatten().map(ToString::to_string).collect()
            });
            let stores = stores.await?;
            let shared_by = shared_by(mirror, node).await?;
            vec![MirrorAnswer::TakenBack { node: node.to_string(), stores, shared_by }]
        }
        MirrorRequest::Use { mirror: named, priority, stores, all_stores, plaintext } => {
            let selection = stores::selection(handles, &stores, all_stores)?;
            let id = start_using(handles, mirror, &named, (priority, selection), plaintext).await?;
            await_receipts(handles, mirror, id).await?;
            annotate_problems(handles, sides(mirror, Some(id)).await?).await?
        }
        MirrorRequest::List => annotate_problems(handles, sides(mirror, None).await?).await?,
        MirrorRequest::Renew { mirror: named } => {
            let named = resolve_mirror(mirror, named.as_deref()).await?;
            mirror.command(Command::Renew(named)).await?;
            let answered = mirror.until(RESPONSE_TIMEOUT, move |machine| {
                leases(machine, named).all(|side| !side.linked || !side.is_asked()).then_some(())
            });
            if answered.await?.is_none() {
                return Err(no_response());
            }
            let refusal = move |machine: &Machine| {
                leases(machine, named).find_map(|it| Some((it.using.mirror, it.refusal?)))
            };
            if let Some((id, why)) = mirror.look(refusal).await? {
                return Err(Failure::refused(format!("{}: {why}", id.short())));
            }
            annotate_problems(handles, sides(mirror, named).await?).await?
        }
        MirrorRequest::Audit { mirror: named } => {
            annotate_problems(handles, audit(mirror, named).await?).await?
        }
        MirrorRequest::Delete { store, mirror: named } => {
            vec![delete(handles, mirror, &store, named).await?]
        }
        MirrorRequest::Plan { low_bytes } => plan(mirror, low_bytes).await?,
        MirrorRequest::Collect { low_bytes } => {
            let plan = plan(mirror, low_bytes).await?;
            let low_bytes = low_watermark(mirror, low_bytes).await?;
            mirror.command(Command::Collect { low_bytes }).await?;
            mirror.look(|_| ()).await?;
            plan
        }
        MirrorRequest::History => history(mirror).await?,
        MirrorRequest::Backup { folder } => {
            is_mirror(mirror).await?;
            vec![backup::run(handles, mirror, &folder).await?]
        }
    };
    for answer in answers {
        send(replies, Reply::Mirror(answer)).await?;
    }
    Ok(())
}

fn shared_doc((owner, mirror): (NodeId, NodeId)) -> SharedDoc {
    SharedDoc { owner: owner.to_string(), mirror: mirror.to_string() }
}

async fn shared_by(mirror: &Mirror, node: NodeId) -> Result<Option<String>, Failure> {
    let found = mirror.look(move |it| it.shared_owners().find(|(owner, _)| *owner == node));
    Ok(found.await?.map(|(_, other)| other.to_string()))
}

/// Returns the status of each mirror that this node uses, including any problem.
pub(super) async fn in_use(
    handles: &NodeHandles,
    mirror: &Mirror,
) -> Result<Vec<SideDoc>, Failure> {
    let answers = annotate_problems(handles, sides(mirror, None).await?).await?.into_iter();
    let side = |answer| match answer {
        MirrorAnswer::Side(side) => Some(*side),
        _ => None,
    };
    Ok(answers.filter_map(side).collect())
}

/// Returns whether this mirror is below its quota, and a description of its usage. `None` if the
/// node is not a mirror.
pub(super) async fn quota_usage(mirror: &Mirror) -> Result<Option<(bool, String)>, Failure> {
    let query = |machine: &Machine| {
        machine
            .accounting()
            .map(|accounting| (accounting.held_bytes(), accounting.terms().quota_bytes))
    };
    let found = mirror.look(query).await?;
    Ok(found.map(|(used, quota)| {
        (used < quota, format!("mirrored stores use {used} bytes of a quota of {quota}"))
    }))
}

/// Returns the eviction history: which stores were evicted, and why.
async fn history(mirror: &Mirror) -> Result<Vec<MirrorAnswer>, Failure> {
    let query = |machine: &Machine| machine.evictions().copied().collect::<Vec<_>>();
    let evictions = mirror.look(query).await?;
    let doc = |eviction: quorate_core::mirror::Eviction| EvictionDoc {
        at_ms: eviction.at.0,
        store: eviction.store.to_string(),
        owner: eviction.owner.map(|owner| owner.to_string()),
        reason: eviction.reason.to_string(),
        bytes: eviction.bytes,
        told: eviction.told,
    };
    Ok(evictions.into_iter().map(|eviction| MirrorAnswer::Evicted(doc(eviction))).collect())
}

fn token_failure(error: TokenError) -> Failure {
    let code = match error {
        TokenError::TooMany => Code::Refused,
        TokenError::Io { .. } => Code::Storage,
        TokenError::Stopped(_) => Code::Unreachable,
    };
    Failure::new(code, error.to_string())
}

/// Resolves a full node id, or an id prefix among the nodes that this mirror trusts, that have a
/// store or token here, or that are members.
async fn resolve_owner(
    handles: &NodeHandles,
    mirror: &Mirror,
    text: &str,
) -> Result<NodeId, Failure> {
    if let Ok(id) = full_id(text) {
        return Ok(id);
    }
    let query = |_: &Machine, accounting: &Accounting| {
        let owners = accounting.accounts().map(|(owner, _)| *owner);
        owners.chain(accounting.trusted().keys().copied()).collect::<BTreeSet<NodeId>>()
    };
    let mut all = with_accounting(mirror, query).await?;
    all.extend(mirror.tokens().await.into_iter().map(|token| token.owner));
    let begins = text.to_ascii_lowercase();
    all.retain(|id| id.to_string().starts_with(&begins));
    match (all.pop_first(), all.is_empty()) {
        (Some(one), true) => check_prefix_length(text, &one).map(|()| one),
        _ => resolve_strictly(&handles.node, text).await,
    }
}

fn no_mirror() -> Failure {
    let message = "this node is not a mirror: start it with `quorate mirror serve`";
    Failure::refused(message)
}

/// Checks that the mirror can reserve `quota_bytes` for `node` in addition to the quotas reserved
/// for other owners.
async fn check_quota(
    mirror: &Mirror,
    node: NodeId,
    quota_bytes: Option<u64>,
) -> Result<(), Failure> {
    let Some(wanted) = quota_bytes else { return Ok(()) };
    let (left, all) = with_accounting(mirror, move |_, accounting| {
        // No quota is reserved for an owner until it has a store on this mirror.
        let has = accounting.account(&node).map(|account| account.quota_bytes);
        let others = has.map_or(0, |has| accounting.reserved_bytes() - has);
        let all = accounting.terms().quota_bytes;
        (all.saturating_sub(others), all)
    })
    .await?;
    if wanted <= left {
        return Ok(());
    }
    let message = format!(
        "cannot reserve {wanted} bytes: of the total quota of {all}, only {left} are available for {}",
        node.short()
    );
    Err(Failure::refused(message))
}

fn no_response() -> Failure {
    let message =
        "a mirror did not respond: `quorate mirror list` shows which mirrors are connected";
    Failure::unreachable(message)
}

async fn is_mirror(mirror: &Mirror) -> Result<(), Failure> {
    with_accounting(mirror, |_, _| ()).await
}

/// Runs `query` on this mirror's accounting state. Fails if the node is not a mirror.
async fn with_accounting<T: Send + 'static>(
    mirror: &Mirror,
    query: impl FnOnce(&Machine, &Accounting) -> T + Send + 'static,
) -> Result<T, Failure> {
    let found = mirror
        .look(move |machine| machine.accounting().map(|accounting| query(machine, accounting)));
    found.await?.ok_or_else(no_mirror)
}

async fn status(
    mirror: &Mirror,
    owner: Option<String>,
    store: Option<String>,
) -> Result<Vec<MirrorAnswer>, Failure> {
    let nothing = match (&owner, &store) {
        (Some(owner), _) => {
            Some(format!("no owner whose id begins with `{owner}` has a store on this mirror"))
        }
        (_, Some(store)) => {
            Some(format!("this mirror has no store whose id begins with `{store}`"))
        }
        _ => None,
    };
    let (all, bucket) = (owner.is_none() && store.is_none(), stores::bucket(mirror));
    let answers = with_accounting(mirror, move |machine, accounting| {
        let mut answers = Vec::new();
        if all {
            answers.push(MirrorAnswer::Status(Box::new(MirrorDoc {
                bucket,
                ..overall(machine, accounting)
            })));
        }
        let begins = |wanted: &Option<String>, id: String| {
            wanted.as_ref().is_some_and(|wanted| id.starts_with(&wanted.to_ascii_lowercase()))
        };
        for (id, account) in accounting.accounts() {
            if all || begins(&owner, id.to_string()) {
                answers.push(MirrorAnswer::Owner(OwnerDoc {
                    owner: id.to_string(),
                    charged_bytes: account.charged_bytes,
                    quota_bytes: account.quota_bytes,
                    stores: account.stores.iter().map(ToString::to_string).collect(),
                }));
            }
        }
        for (id, stored) in accounting.stores() {
            let of_owner = || stored.owners().any(|(of, _)| begins(&owner, of.to_string()));
            if all || begins(&store, id.to_string()) || of_owner() {
                answers.push(MirrorAnswer::Store(held_doc(accounting, id, stored, machine.ms())));
            }
        }
        answers
    });
    match (answers.await?, nothing) {
        (none, Some(nothing)) if none.is_empty() => Err(Failure::not_found(nothing)),
        (answers, _) => Ok(answers),
    }
}

fn overall(machine: &Machine, accounting: &Accounting) -> MirrorDoc {
    let evicted = machine.gone().into_iter();
    let evicted =
        evicted.map(|(why, (stores, bytes))| (why.to_string(), GoneDoc { stores, bytes }));
    MirrorDoc {
        stores: accounting.stores().count() as u64,
        owners: accounting.accounts().count() as u64,
        held_bytes: accounting.held_bytes(),
        reserved_bytes: accounting.reserved_bytes(),
        quota_bytes: accounting.terms().quota_bytes,
        owner_quota_bytes: accounting.terms().owner_quota_bytes,
        trusted: accounting.trusted().keys().map(ToString::to_string).collect(),
        gone: evicted.collect(),
        bucket: None,
        shared: machine.shared_owners().map(shared_doc).collect(),
    }
}

fn held_doc(accounting: &Accounting, store: &Hash, stored: &MirroredStore, now_ms: u64) -> HeldDoc {
    let leases = stored.leases.iter().map(|(owner, lease)| LeaseDoc {
        owner: owner.to_string(),
        priority: lease.priority,
        raised_priority: Some(accounting.priority(store, lease))
            .filter(|it| !lease.ended && *it > lease.priority),
        left_ms: (!lease.ended).then(|| lease.until_ms.saturating_sub(now_ms)),
    });
    HeldDoc {
        store: store.to_string(),
        bytes: stored.bytes,
        limit_bytes: accounting.limit_bytes(store),
        leases: leases.collect(),
        leaving: stored.leaving.map(|leaving| leaving.reason.to_string()),
    }
}

/// Starts using a mirror, and waits for it to accept or refuse the store.
async fn start_using(
    handles: &NodeHandles,
    mirror: &Mirror,
    named: &str,
    (priority, selection): (u8, Option<Selection>),
    allows_plaintext: bool,
) -> Result<NodeId, Failure> {
    let (id, address, token) = match named.parse::<Signed>() {
        Ok(signed) => {
            let token = signed
                .token()
                .ok_or_else(|| Failure::usage("that is not a valid mirror token".to_owned()))?;
            (token.mirror, token.address.clone(), Some(signed.clone()))
        }
        Err(TicketError::NotATicket) => {
            let (id, address) = named.split_once('@').ok_or_else(|| {
                Failure::usage(format!("`{named}` is neither a mirror token nor a mirror address of the form ID@HOST:PORT"))
            })?;
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            if port.is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
                return Err(Failure::usage(format!(
                    "`{address}` is not an address of the form HOST:PORT"
                )));
            }
            (full_id(id)?, address.to_owned(), None)
        }
        Err(TicketError::Damaged) => {
            let message = "the token is incomplete or mistyped: copy it again in full";
            return Err(Failure::usage(message.to_owned()));
        }
        Err(error) => return Err(Failure::usage(error.to_string())),
    };
    let saved =
        move |machine: &Machine| matching_sides(machine, Some(id)).next()?.using.token.clone();
    let saved = mirror.look(saved).await?;
    bug!(mirror_token_is_dropped => let saved = None);
    let token = token.or(saved);
    let mut selection = selection.unwrap_or(stores::default_selection(mirror, id).await?);
    let is_recovering = recovery::rejoin(handles, id, &address).await?;
    if allows_plaintext {
        stores::allow_plaintext(handles, &mut selection);
    } else if !is_recovering {
        stores::check_encrypted(handles, &selection).await?;
    }
    let query = move |machine: &Machine| {
        machine.sides().any(|side| side.using.mirror == id) || machine.sides().count() < MAX_MIRRORS
    };
    if !mirror.look(query).await? {
        let message = format!("the limit of {MAX_MIRRORS} mirrors in use has been reached");
        return Err(Failure::refused(message));
    }
    match handles.node.standing(id).await? {
        Some(State::Active) => {
            let message = format!("{}: {}", id.short(), Refusal::Member);
            return Err(Failure::refused(message));
        }
        Some(State::Removed) => {
            // A removed mirror stays removed until it is explicitly readmitted, which this command
            // does.
            let admitted = handles.node.write(vec![Change::Mirror { node: id }]).await;
            admitted.map_err(|error| write_failure(handles, error))?;
        }
        _ => {}
    }
    let using = Using { mirror: id, address, token, priority, leaving: false };
    mirror.command(Command::Use(Box::new(using))).await?;
    mirror.command(Command::Select { mirror: id, stores: selection }).await?;
    Ok(id)
}

/// Waits until a mirror has answered the request for the main store, and briefly for the others.
async fn await_receipts(handles: &NodeHandles, mirror: &Mirror, id: NodeId) -> Result<(), Failure> {
    let is_answered = |side: &Side| side.until.is_some() || side.refusal.is_some();
    let answered = mirror.until(RESPONSE_TIMEOUT, move |machine| {
        let side = machine.sides().find(|side| side.using.mirror == id)?;
        is_answered(side).then(|| (machine.selection(&id), side.refusal))
    });
    match answered.await? {
        Some((selection, None)) => {
            let wanted = stores::selected(handles, &selection).len();
            let all = mirror.until(RESPONSE_TIMEOUT / 4, move |machine| {
                let sides = machine.secondary_sides().map(|(_, side)| side);
                let sides = sides.filter(|side| side.using.mirror == id && !side.using.leaving);
                (sides.filter(|side| is_answered(side)).count() == wanted).then_some(())
            });
            all.await.map(drop).map_err(Failure::from)
        }
        Some((_, Some(reason))) => {
            let message = format!("{}: {reason}; the request is retried periodically", id.short());
            Err(Failure::refused(message))
        }
        None => {
            let message = format!(
                "{} did not respond; the request is sent as soon as it is reachable. A mirror also \
                 ignores a key that has been rotated since it was saved: use the latest `identity.key`",
                id.short()
            );
            Err(Failure::unreachable(message))
        }
    }
}

/// Returns this node's state for the mirror `named`, or for all mirrors in use if `named` is
/// `None`.
fn matching_sides(machine: &Machine, named: Option<NodeId>) -> impl Iterator<Item = &Side> {
    machine.sides().filter(move |side| named.is_none_or(|named| side.using.mirror == named))
}

/// Iterates over the leases on all stores at one mirror, or at all.
fn leases(machine: &Machine, named: Option<NodeId>) -> impl Iterator<Item = &Side> {
    let secondary =
        machine.secondary_sides().map(|(_, side)| side).filter(|side| !side.using.leaving);
    let secondary =
        secondary.filter(move |side| named.is_none_or(|named| side.using.mirror == named));
    matching_sides(machine, named).chain(secondary)
}

async fn sides(mirror: &Mirror, named: Option<NodeId>) -> Result<Vec<MirrorAnswer>, Failure> {
    let query =
        move |machine: &Machine| matching_sides(machine, named).map(side_doc).collect::<Vec<_>>();
    let sides = mirror.look(query).await?;
    Ok(sides.into_iter().map(|side| MirrorAnswer::Side(Box::new(side))).collect())
}

/// Annotates mirror statuses: a full mirror with the number of entries it is missing, and a removed
/// mirror with a refusal.
async fn annotate_problems(
    handles: &NodeHandles,
    mut answers: Vec<MirrorAnswer>,
) -> Result<Vec<MirrorAnswer>, Failure> {
    for answer in &mut answers {
        if let (MirrorAnswer::Side(side), Some(mirror)) = (&mut *answer, &handles.mirror) {
            stores::annotate(handles, mirror, side).await?;
        }
        if let MirrorAnswer::Side(side) = answer
            && let Ok(mirror) = full_id(&side.mirror)
            && handles.node.standing(mirror).await? == Some(State::Removed)
        {
            let removed = "it was removed from the store and receives no new entries; `quorate mirror use` readmits it";
            side.refusal = Some(removed.to_owned());
        }
    }
    let (peers, _) = handles.node.peers().await?;
    let full = peers.iter().filter(|peer| peer.full);
    let full: Vec<String> = full.map(|peer| peer.node.to_string()).collect();
    if full.is_empty() {
        return Ok(answers);
    }
    let entries = handles.node.quick_status().await?.node.held;
    for answer in &mut answers {
        if let MirrorAnswer::Side(side) = answer
            && full.contains(&side.mirror)
        {
            side.lacks = Some(entries.saturating_sub(side.entries.unwrap_or(0)));
        }
    }
    Ok(answers)
}

fn side_doc(side: &Side) -> SideDoc {
    let receipt = side.receipt.as_ref();
    SideDoc {
        mirror: side.using.mirror.to_string(),
        address: side.using.address.clone(),
        linked: side.linked,
        leaving: side.using.leaving,
        entries: receipt.map(|receipt| receipt.entries),
        bytes: receipt.map(|receipt| receipt.bytes),
        said_ms: receipt.map(|receipt| receipt.at.0),
        lease_ms: receipt.map(|receipt| receipt.lease_ms),
        lost_ms: side.lost.map(|notice| notice.at.0),
        lost: side.lost.map(|notice| notice.reason.to_string()),
        lacks: None,
        blobs: None,
        stores: Vec::new(),
        other_stores: Vec::new(),
        refusal: side.refusal.map(|refusal| refusal.to_string()),
        audit: side.verdict.map(|verdict| verdict_name(verdict).to_owned()),
        audits: side
            .audits
            .iter()
            .map(|(verdict, times)| (verdict_name(*verdict).to_owned(), *times))
            .collect(),
    }
}

fn verdict_name(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Passed => "passed",
        Verdict::Failed => "failed",
        Verdict::Offline => "offline",
        Verdict::Contained => "contained",
        Verdict::Unknown => "unknown",
    }
}

/// Resolves an id prefix among the mirrors in use. Returns `None`, meaning all mirrors, if no
/// prefix is given.
async fn resolve_mirror(mirror: &Mirror, named: Option<&str>) -> Result<Option<NodeId>, Failure> {
    let query = |machine: &Machine| machine.sides().map(|side| side.using.mirror).collect();
    let all: Vec<NodeId> = mirror.look(query).await?;
    let Some(named) = named else {
        let none = "this node does not use any mirror: add one with `quorate mirror use`";
        return if all.is_empty() { Err(Failure::not_found(none)) } else { Ok(None) };
    };
    let found: Vec<_> = all.iter().filter(|id| id.to_string().starts_with(named)).collect();
    match found[..] {
        [one] => Ok(Some(*one)),
        _ => {
            let (count, many) = (found.len(), "give more digits");
            let message = format!("{count} mirrors in use have an id that begins with `{named}`");
            let message = if count > 1 { format!("{message}: {many}") } else { message };
            Err(Failure::not_found(message))
        }
    }
}

/// Audits one mirror or all mirrors in use, and waits for the results.
async fn audit(mirror: &Mirror, named: Option<String>) -> Result<Vec<MirrorAnswer>, Failure> {
    let named = resolve_mirror(mirror, named.as_deref()).await?;
    let count = |side: &Side| side.audits.values().sum::<u64>();
    let before = move |machine: &Machine| leases(machine, named).map(count).collect::<Vec<u64>>();
    let before = mirror.look(before).await?;
    mirror.command(Command::Audit(named)).await?;
    let judged = mirror.until(RESPONSE_TIMEOUT, move |machine| {
        let now = leases(machine, named).map(count);
        now.zip(&before).all(|(now, before)| now > *before).then_some(())
    });
    if judged.await?.is_none() {
        return Err(no_response());
    }
    let sides = sides(mirror, named).await?;
    let has_failed = move |machine: &Machine| {
        leases(machine, named).any(|side| side.verdict == Some(Verdict::Failed))
    };
    if mirror.look(has_failed).await? {
        let message = "a mirror failed the audit: it does not have data that it acknowledged. `quorate \
             mirror list` shows which mirror";
        return Err(Failure::failed(message));
    }
    Ok(sides)
}

/// Deletes this node's own store from its mirrors, or evicts another owner's store from this
/// mirror.
async fn delete(
    handles: &NodeHandles,
    mirror: &Mirror,
    store: &str,
    named: Option<String>,
) -> Result<MirrorAnswer, Failure> {
    let own = handles.node.status().await?.founding;
    let own = own.map(|founding| founding.store().to_string());
    let wanted = store.to_ascii_lowercase();
    let held = |machine: &Machine| {
        let stores = machine.accounting().into_iter().flat_map(|accounting| accounting.stores());
        stores.map(|(store, _)| *store).collect::<Vec<Hash>>()
    };
    let held = mirror.look(held).await?;
    let here: Vec<Hash> =
        held.into_iter().filter(|store| store.to_string().starts_with(&wanted)).collect();
    let own = own.filter(|own| own.starts_with(&wanted));
    if wanted.is_empty() || here.len() + usize::from(own.is_some()) > 1 {
        let message = format!("more than one store has an id that begins with `{store}`");
        return Err(Failure::usage(message));
    }
    if let Some(own) = own {
        check_prefix_length(&wanted, &own)?;
        let named = resolve_mirror(mirror, named.as_deref()).await?;
        let query = move |machine: &Machine| {
            matching_sides(machine, named).map(|side| side.using.mirror).collect::<Vec<_>>()
        };
        for mirror_id in mirror.look(query).await? {
            mirror.command(Command::Leave(mirror_id)).await?;
        }
        let has_left =
            move |machine: &Machine| matching_sides(machine, named).next().is_none().then_some(());
        if mirror.until(RESPONSE_TIMEOUT, has_left).await?.is_none() {
            let message = "a mirror has not responded yet: it will be notified as soon as it is reachable; \
                 repeat this command to drop it without notifying it";
            return Err(Failure::unreachable(message));
        }
        let mirror = named.map(|named| named.to_string());
        return Ok(MirrorAnswer::Deleted { store: own, mirror, returns: Vec::new() });
    }
    is_mirror(mirror).await?;
    let [found] = here[..] else {
        let message = format!("this mirror has no store whose id begins with `{store}`");
        return Err(Failure::not_found(message));
    };
    check_prefix_length(&wanted, &found)?;
    let returns = with_accounting(mirror, move |machine, accounting| {
        let owners = accounting.get(&found).into_iter().flat_map(MirroredStore::owners);
        let by = |owner: NodeId| {
            Some(match machine.lets_in(&owner)? {
                Entitled::Member => "member",
                Entitled::Trusted => "trusted",
                Entitled::Token => "token",
            })
        };
        owners
            .filter_map(|(owner, _)| {
                Some(ReturnDoc { owner: owner.to_string(), by: by(owner)?.to_owned() })
            })
            .collect()
    });
    let returns = returns.await?;
    mirror.command(Command::Evict(found)).await?;
    mirror.look(|_| ()).await?;
    Ok(MirrorAnswer::Deleted { store: found.to_string(), mirror: None, returns })
}

async fn low_watermark(mirror: &Mirror, low_bytes: Option<u64>) -> Result<u64, Failure> {
    with_accounting(mirror, move |_, accounting| {
        low_bytes.unwrap_or(accounting.terms().low_bytes())
    })
    .await
}

async fn plan(mirror: &Mirror, low_bytes: Option<u64>) -> Result<Vec<MirrorAnswer>, Failure> {
    let low_bytes = low_watermark(mirror, low_bytes).await?;
    let plan = with_accounting(mirror, move |_, accounting| accounting.plan(low_bytes)).await?;
    let doc = |going: quorate_core::mirror::collection::Going| GoingDoc {
        store: going.store.to_string(),
        owner: going.owner.map(|owner| owner.to_string()),
        reason: going.reason.to_string(),
        frees_bytes: going.frees_bytes,
    };
    Ok(plan.into_iter().map(|going| MirrorAnswer::Going(doc(going))).collect())
}
