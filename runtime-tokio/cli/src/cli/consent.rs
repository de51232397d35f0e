//! Asks for confirmation before irreversible operations.
//!
//! A script that passes full node ids is not prompted, even at a terminal, because full ids are
//! unlikely to be typos.

use nix::unistd::{getpgrp, getpid};
use quorate_control::client::prompt::{confirm, is_interactive, require_confirmation};
use quorate_control::declaration::Request;
use quorate_control::operations::node::Status;
use quorate_control::protocol::Failure;
use quorate_control::protocol::properties::Confirmation;
use quorate_control::session::Session;

/// Number of hex digits in a full node id.
const FULL_ID_DIGITS: usize = 64;

/// Asks for confirmation if `request` is irreversible and comes from an interactive user.
pub(super) async fn consent(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    let Some(confirmation) = request.properties().confirmation else { return Ok(()) };
    let question = match confirmation {
        Confirmation::Preview => return confirm_preview(session, request).await,
        Confirmation::Question(question) if is_interactive() && was_typed() => question.to_owned(),
        Confirmation::AboutId(question, id)
            if is_interactive() && (id.len() < FULL_ID_DIGITS || was_typed()) =>
        {
            question.replace("{}", &expand_id(session, id).await?)
        }
        Confirmation::Question(_) | Confirmation::AboutId(..) => return Ok(()),
    };
    confirm(&question)
}

/// Has the node describe what it would do, and asks for confirmation. Non-interactive callers must pass `--yes`.
async fn confirm_preview(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    session.ask(request.clone()).await?;
    let mut description = None;
    while let Some(reply) = session.next().await? {
        description = request.accept_preview(reply).or(description);
    }
    require_confirmation(&description.unwrap_or_default())
}

/// Returns whether the command was typed at a shell rather than run by a script. An interactive
/// shell gives each command its own process group, whereas a script's commands share the script's
/// group.
fn was_typed() -> bool {
    getpgrp() == getpid()
}

/// Returns the full id of the only member whose id starts with `text`, or `text` itself if there is
/// not exactly one.
async fn expand_id(session: &mut Session, text: &str) -> Result<String, Failure> {
    let status = session.call(Status { quick: false }).await?;
    let members = status.members.into_iter().map(|member| member.node);
    let found: Vec<String> = members.filter(|member| member.starts_with(text)).collect();
    Ok(if let [one] = &found[..] { one.clone() } else { text.to_owned() })
}
