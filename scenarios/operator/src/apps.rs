//! Commands on the application `shop` and its zones, and their effects.

use std::time::{Duration, Instant};

use crate::cluster::Change;
use crate::definition::{PATH, WRONG_PATH, has_artifact, write_definition};
use crate::ingress;
use crate::plan::{AppAction, CLUSTER, Definition, HOSTS, Host, REMOTE, is_same_zone};
use crate::report::require;
use crate::shop::Shop;
use crate::world::{Output, World, eventually};

/// Time within which an undisturbed command must have had its effect.
const EFFECT_TIME: Duration = Duration::from_secs(60);
/// How far a point-in-time restore goes back.
const RESTORE_AGE: Duration = Duration::from_secs(5);

/// Creates a database without orders, and returns the command that loads it, and its origin.
pub fn new_database(world: &World) -> (String, Option<i64>) {
    let origin = world.unique() as i64;
    crate::sqlite::create(&format!("seed{origin}.db"), origin);
    let database = if world.features.uploads { " --database main" } else { "" };
    (format!("app restore shop{database} --from seed{origin}.db --yes"), Some(origin))
}

/// Creates an empty file archive, and returns the command that loads it.
pub fn new_archive() -> String {
    let config =
        quorate_files::Config { archive: "./empty-archive.db".into(), ..Default::default() };
    quorate_files::create_archive(&config).expect("the run's directory is writable");
    "app restore shop --database file-archive --from empty-archive.db --yes".to_owned()
}

/// Makes the zone of `host` a standby of the zone of `primary`.
pub async fn follow(world: &World, primary: Host, host: Host) -> Output {
    let invited = world.run(primary, "zone invite shop --json").await;
    let document = invited.document();
    let Some(ticket) = document["ticket"].as_str() else { return invited };
    world
        .run(
            host,
            &format!("zone follow {ticket} {}", write_definition(world, host, Definition::Correct)),
        )
        .await
}

/// Returns `line` with the answers that its refusal advises, if it asks about the database's path.
/// No definition gives a reason for any other question, so those stay unanswered.
fn with_answers(line: &str, refusal: &Output) -> Option<String> {
    let options = [PATH, WRONG_PATH].map(|path| format!("--without {path}"));
    let advised: Vec<_> = options.into_iter().filter(|it| refusal.stderr.contains(it)).collect();
    (refusal.is_refused() && !advised.is_empty()).then(|| format!("{line} {}", advised.join(" ")))
}

/// Applies the correct definition, also in place of one with the mistyped path.
pub async fn apply_correct(world: &World, host: Host) -> Output {
    let line = format!("app apply {}", write_definition(world, host, Definition::Correct));
    let output = world.run(host, &line).await;
    match with_answers(&line, &output) {
        Some(line) => world.run(host, &line).await,
        None => output,
    }
}

pub async fn perform(world: &World, host: Host, action: AppAction) {
    use AppAction as A;
    let Some(line) = command(world, host, action).await else { return };
    let runs_here = |shop: &Shop| shop.running.keys().any(|other| is_same_zone(host, *other));
    let (was_running, starts) = (runs_here(&world.shop.borrow()), world.shop.borrow().starts);
    let is_restore = matches!(action, A::RestoreFile | A::RestoreTime | A::RestoreBackup);
    let was_cordoned = world.notes.borrow().cordoned.clone();
    let is_mistake = match action {
        // Two nodes are enough for the program and its replica.
        A::Drain(node) | A::Cordon(node) => {
            let cordoned = &mut world.notes.borrow_mut().cordoned;
            cordoned.insert(node);
            cordoned.len() > 1
        }
        A::Remove | A::Part | A::Rollback => true,
        A::Apply(version) => !matches!(version, Definition::Correct | Definition::Changed),
        _ => false,
    };
    let was_healthy = was_running && {
        let notes = world.notes.borrow();
        !notes.has_mistake && !notes.has_lost_redundancy
    };
    let had_mistake = world.notes.borrow().has_mistake;
    world.notes.borrow_mut().has_mistake |= is_mistake;
    let was_excused = world.shop.borrow().is_excused;
    if is_restore || matches!(action, A::Failover) {
        world.shop.borrow_mut().is_excused = true;
        world.notes.borrow_mut().origin = None;
    }
    let were_uploads_at_risk = world.shop.borrow().uploads.may_be_lost;
    world.shop.borrow_mut().uploads.may_be_lost |=
        matches!(action, A::RestoreTime | A::RestoreBackup | A::Failover);
    let change = Change::begin(world);
    let definition = async || match action {
        A::Rollback => Some(world.look(host, "app show shop").await.stdout),
        _ => None,
    };
    let before = definition().await.filter(|shown| !shown.is_empty());
    let backup_time = world.backup.borrow().as_ref().and_then(|backup| backup.finished);
    let is_seamless = matches!(action, A::Move(_) | A::Restart | A::Drain(_) | A::Apply(_));
    let must_serve = is_seamless && was_healthy && !is_mistake && !was_excused;
    let mut output = match world.features.ingress && must_serve {
        true => ingress::under_load(world, &change, host, &line.0).await,
        false => change.run(host, &line.0).await,
    };
    // The operator also confirms a mistyped path, which must lose no data either.
    if let Some(line) = with_answers(&line.0, &output) {
        output = change.run(host, &line).await;
    }
    world.shop.borrow_mut().uploads.restore(match action {
        A::RestoreTime => Instant::now().checked_sub(RESTORE_AGE),
        A::RestoreBackup => backup_time,
        _ => None,
    });
    if output.is_refused() && change.is_alone() {
        world.shop.borrow_mut().is_excused = was_excused;
        world.notes.borrow_mut().has_mistake = had_mistake;
        world.notes.borrow_mut().cordoned = was_cordoned;
    }
    if let A::Uncordon(node) = action
        && output.is_ok()
        && change.is_alone()
    {
        world.notes.borrow_mut().cordoned.remove(&node);
    }
    // A complete restore leaves no row without its file.
    if (output.is_refused() || (output.is_ok() && is_restore)) && change.is_alone() {
        world.shop.borrow_mut().uploads.may_be_lost = were_uploads_at_risk;
    }
    if !output.is_ok() {
        return;
    }
    world.shop.borrow_mut().is_just_restored |= is_restore;
    if is_restore && change.is_alone() && !was_excused {
        world.notes.borrow_mut().origin = line.1;
    }
    let after = definition().await;
    let is_changed = before.is_none() || before != after;
    let is_correct = after.is_some_and(|it| it.contains("main.db") && !it.contains("shpo"));
    if is_correct && is_changed && change.is_undisturbed() {
        world.notes.borrow_mut().has_mistake = had_mistake;
    }
    let can_run = || {
        let notes = world.notes.borrow();
        !notes.has_mistake && !notes.has_lost_redundancy && !was_excused
    };
    let has_effect = |shop: &Shop| match action {
        A::Stop | A::Remove => !runs_here(shop) || world.notes.borrow().has_lost_redundancy,
        // An application that can run nowhere else stays.
        A::Drain(_) if is_mistake => true,
        A::Drain(node) => {
            !shop.running.contains_key(&node) && (!was_running || !can_run() || runs_here(shop))
        }
        A::Rollback => is_changed,
        A::Apply(Definition::WrongOnTrial) if was_healthy && !was_excused => {
            runs_here(shop) && shop.starts > starts
        }
        _ if !can_run() => true,
        A::Rebalance => !was_running || runs_here(shop),
        A::Move(node) => !was_running || shop.running.contains_key(&node),
        A::Restart | A::RestoreFile | A::RestoreTime => {
            !was_running || (runs_here(shop) && shop.starts > starts)
        }
        A::Start => world.has_remote() || runs_here(shop),
        A::Switchover | A::Failover => runs_here(shop),
        _ => true,
    };
    let is_done = async || !change.is_undisturbed() || has_effect(&world.shop.borrow());
    require!(
        Effect,
        eventually(EFFECT_TIME, is_done).await,
        "`{}` succeeded, but had no effect",
        line.0
    );
}

/// Returns the command line for an action, and the origin of the database that it loads.
async fn command(world: &World, host: Host, action: AppAction) -> Option<(String, Option<i64>)> {
    let line = match action {
        AppAction::Stop => "app stop shop".to_owned(),
        AppAction::Start => "app start shop".to_owned(),
        AppAction::Restart => "app restart shop".to_owned(),
        AppAction::Rollback => "app rollback shop".to_owned(),
        AppAction::Rebalance => "app rebalance".to_owned(),
        AppAction::Move(node) => format!("app move shop @{}", HOSTS[node]),
        AppAction::Drain(node) => format!("node drain @{}", HOSTS[node]),
        AppAction::Cordon(node) => format!("node cordon @{}", HOSTS[node]),
        AppAction::Uncordon(node) => format!("node uncordon @{}", HOSTS[node]),
        // Where `shop` was removed, applying it again could start a second, independent instance.
        AppAction::Apply(_) | AppAction::RestoreBackup
            if world.has_remote() && world.notes.borrow().has_mistake =>
        {
            return None;
        }
        AppAction::Apply(version) => {
            format!("app apply {}", write_definition(world, host, version))
        }
        AppAction::Remove => "app remove shop".to_owned(),
        AppAction::RestoreFile => return Some(new_database(world)),
        AppAction::RestoreTime => format!("app restore shop --at {RESTORE_AGE:?} --yes"),
        AppAction::RestoreBackup => {
            let line = format!(
                "backup restore backups/ --passphrase-file passphrase --id {} --app shop --yes",
                world.backup.borrow().as_ref()?.id
            );
            let mut notes = world.notes.borrow_mut();
            // The backup may have a definition with a mistake.
            (notes.last_restore, notes.has_mistake) = (Some((host, line.clone())), true);
            notes.may_lack_artifact = has_artifact(world);
            line
        }
        AppAction::Switchover => "zone promote shop --lossless".to_owned(),
        AppAction::Failover => "zone promote shop --yes".to_owned(),
        AppAction::Part => "zone part shop".to_owned(),
        AppAction::Follow if world.has_remote() => {
            let _change = Change::begin(world);
            follow(world, if host == REMOTE { CLUSTER[0] } else { REMOTE }, host).await;
            return None;
        }
        AppAction::Follow => "zone follow not-a-ticket".to_owned(),
    };
    Some((line, None))
}
