//! Asks for confirmation before irreversible operations.
//!
//! A script that passes full node ids is not prompted, even at a terminal, because full ids are
//! unlikely to be typos.

use std::io::Write;

use nix::unistd::{getpgrp, getpid};

use super::app::print::describe_restore;
use super::zones;
use quorate_control::protocol::app::{AppAnswer, AppRequest};
use quorate_control::protocol::properties::Confirmation;
use quorate_control::protocol::zone::{ZoneAnswer, ZoneRequest};
use quorate_control::protocol::{Failure, Reply, Request};
use quorate_control::session::Session;
use quorate_platform::sys::{self, IsTerminal};

/// Number of hex digits in a full node id.
const FULL_ID_DIGITS: usize = 64;

/// Asks for confirmation if `request` is irreversible and comes from an interactive user.
pub(super) async fn consent(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    let Some(confirmation) = request.properties().confirmation else { return Ok(()) };
    let at_terminal = sys::stdin().is_terminal() && sys::stderr().is_terminal();
    let question = match confirmation {
        Confirmation::Preview => {
            return match request {
                Request::Zone { .. } => confirm_promotion(session, request).await,
                _ => confirm_restore(session, request).await,
            };
        }
        Confirmation::Question(question) if at_terminal && was_typed() => question.to_owned(),
        Confirmation::AboutId(question, id)
            if at_terminal && (id.len() < FULL_ID_DIGITS || was_typed()) =>
        {
            question.replace("{}", &expand_id(session, id).await?)
        }
        Confirmation::Question(_) | Confirmation::AboutId(..) => return Ok(()),
    };
    if prompt_yes_no(&question) {
        return Ok(());
    }
    Err(Failure::refused("cancelled; nothing was changed"))
}

/// Previews a database restore and asks for confirmation. Non-interactive callers must pass
/// `--yes`.
async fn confirm_restore(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    session.ask(request.clone()).await?;
    let mut message = String::new();
    while let Some(reply) = session.next().await? {
        if let Reply::App(AppAnswer::Restores(doc)) = &reply {
            message = describe_restore(doc);
        }
    }
    require_confirmation(&message)?;
    if let Request::App { ask, .. } = request
        && let AppRequest::Restore { yes, .. } = &mut **ask
    {
        *yes = true;
    }
    Ok(())
}

/// Previews a zone promotion and asks for confirmation. Non-interactive callers must pass `--yes`.
async fn confirm_promotion(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    session.ask(request.clone()).await?;
    let (mut message, mut keeps_all) = (String::new(), false);
    while let Some(reply) = session.next().await? {
        if let Reply::Zone(ZoneAnswer::Promotes(doc)) = &reply {
            (message, keeps_all) = (zones::describe_promotion(doc), zones::is_lossless(doc));
        }
    }
    require_confirmation(&message)?;
    if let Request::Zone { ask: ZoneRequest::Promote { yes, lossless, .. } } = request {
        // If the preview promised no data loss, the user has agreed only to a lossless promotion.
        (*yes, *lossless) = (true, keeps_all);
    }
    Ok(())
}

/// Prints the description of an operation and asks for confirmation. Without a terminal, fails with a hint to pass `--yes`.
pub(super) fn require_confirmation(message: &str) -> Result<(), Failure> {
    if !sys::stdin().is_terminal() || !sys::stderr().is_terminal() {
        return Err(Failure::refused(format!("{message} Pass `--yes` to proceed")));
    }
    if prompt_yes_no(&format!("{message} Continue?")) {
        return Ok(());
    }
    Err(Failure::refused("cancelled; nothing was changed"))
}

/// Returns whether the command was typed at a shell rather than run by a script. An interactive
/// shell gives each command its own process group, whereas a script's commands share the script's
/// group.
fn was_typed() -> bool {
    getpgrp() == getpid()
}

fn prompt_yes_no(question: &str) -> bool {
    let answer = prompt(&format!("{question} [y/N]")).unwrap_or_default();
    matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes")
}

/// Asks a question at the terminal. Returns `None` if that fails, or the answer is empty.
pub(super) fn prompt(question: &str) -> Option<String> {
    quorate_control::session::announce();
    let mut err = sys::stderr();
    write!(err, "{} ", super::terminal::printable(question)).and_then(|()| err.flush()).ok()?;
    let mut answer = String::new();
    sys::stdin().read_line(&mut answer).ok()?;
    Some(answer.trim().to_owned()).filter(|it| !it.is_empty())
}

/// Returns the full id of the only member whose id starts with `text`, or `text` itself if there is
/// not exactly one.
async fn expand_id(session: &mut Session, text: &str) -> Result<String, Failure> {
    session.ask(Request::Status { quick: false }).await?;
    let mut found = Vec::new();
    while let Some(reply) = session.next().await? {
        if let Reply::Status(status) = reply {
            let members = status.members.into_iter().map(|member| member.node);
            found.extend(members.filter(|member| member.starts_with(text)));
        }
    }
    Ok(if let [one] = &found[..] { one.clone() } else { text.to_owned() })
}
