//! Adapts the applications' `copies` when the number of servers changes.

use std::time::Duration;

use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::{Failure, Reply};
use quorate_control::session::Session;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::stack::{SINGLE_COPY, Stack};
use quorate_core::apps::words::Name;
use tokio::time::{Instant, sleep};

use crate::cli::app_requests::{definition_of, wrap_request};
use crate::cli::output::note;
use crate::cli::remote::contexts::Target;
use crate::cli::remote::link;
use crate::cli::single_node::{has_copies, set_copies};

/// Time that new nodes get to be ready for an application.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives the applications that were deployed on a single server their second copy. Only a stack records that,
/// so any other with one copy gets it if the cluster had one server until now.
pub(super) async fn raise(target: Target) -> Result<(), Failure> {
    let was_single = target.context.is_growing;
    change_all(target, |definition| {
        let name = definition.name.clone();
        if definition.database.is_empty() || has_copies(definition) {
            return false;
        }
        let is_marked = |stack: &mut Stack| stack.options.remove(SINGLE_COPY).is_some();
        if !definition.stack.as_mut().map_or(was_single, is_marked) {
            note(&format!(
                "`{name}` has one copy, so a failover can lose its latest writes: deploy it again, without `copies = 1`"
            ));
            return false;
        }
        set_copies(definition, 2);
        note(&format!("`{name}` restarts with a second copy of its data; `quorate app status` shows the progress"));
        true
    })
    .await
    .map(drop)
}

/// Keeps writes from waiting for more copies than there will be `servers`.
pub(super) async fn lower(target: Target, servers: u32) -> Result<(), Failure> {
    let (mut session, changed) = change_all(target, |definition| {
        if definition.database.values().all(|it| it.copies <= servers) {
            return false;
        }
        set_copies(definition, servers);
        if let Some(stack) = definition.stack.as_mut().filter(|_| servers == 1) {
            stack.options.insert(SINGLE_COPY.to_owned(), vec!["true".to_owned()]);
        }
        note(&format!("`{}` restarts with `copies = {servers}`", definition.name));
        true
    })
    .await?;
    // The old version stops only once its last writes have their copies, so it still needs the other server.
    for name in changed {
        session.last_reply(wrap_request(AppAsk::AwaitDeploy { name, number: None })).await?;
    }
    Ok(())
}

/// Applies each definition for which `change` returns `true`, and returns their names.
async fn change_all(
    target: Target,
    change: impl Fn(&mut Definition) -> bool,
) -> Result<(Session, Vec<Name>), Failure> {
    let data = link::open(target, true)?;
    let mut session = Session::open(&data, true).await?;
    session.ask(wrap_request(AppAsk::Status { name: None })).await?;
    let mut names: Vec<Name> = Vec::new();
    while let Some(reply) = session.next().await? {
        if let Reply::App(AppAnswer::App(app)) = reply {
            names.extend(app.name.parse());
        }
    }
    let mut changed = Vec::new();
    for name in names {
        let Some(mut definition) = definition_of(&data, &name).await? else { continue };
        if !change(&mut definition) {
            continue;
        }
        let deadline = Instant::now() + APPLY_TIMEOUT;
        let apply = wrap_request(AppAsk::Apply { definition: Box::new(definition) });
        // A node that has just joined gets the secrets a moment later.
        while let Err(failure) = session.last_reply(apply.clone()).await {
            if Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(Duration::from_secs(1)).await;
        }
        changed.push(name);
    }
    Ok((session, changed))
}
