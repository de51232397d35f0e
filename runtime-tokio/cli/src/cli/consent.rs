//! Asking a person before something is taken away for good.
//!
//! Scripts that write out whole ids are not asked, at a terminal neither: what they name was written with care.

use std::io::{self, BufRead, IsTerminal, Write};

use nix::unistd::{getpgrp, getpid};

use super::app::print::would_be;
use super::zones;
use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::properties::Confirmation;
use quorate_control::protocol::zone::{ZoneAnswer, ZoneAsk};
use quorate_control::protocol::{Code, Failure, Reply, Request};
use quorate_control::session::Session;

/// How many digits a whole id has.
const WHOLE_ID: usize = 64;

/// Asks whether `request` is meant, if it takes something away for good and a person asks for it.
pub(super) async fn consent(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    let Some(confirmation) = request.properties().confirmation else { return Ok(()) };
    let at_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    let question = match confirmation {
        Confirmation::Preview => {
            return match request {
                Request::Zone { .. } => promotes(session, request).await,
                _ => restores(session, request).await,
            };
        }
        Confirmation::Question(question) if at_terminal && was_typed() => question.to_owned(),
        Confirmation::AboutId(question, id)
            if at_terminal && (id.len() < WHOLE_ID || was_typed()) =>
        {
            question.replace("{}", &whole(session, id).await?)
        }
        Confirmation::Question(_) | Confirmation::AboutId(..) => return Ok(()),
    };
    if is_meant(&question) {
        return Ok(());
    }
    Err(Failure::new(Code::Refused, "nothing was done"))
}

/// Says what would become of a database, and asks; who cannot be asked has to say so before.
async fn restores(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    session.ask(request.clone()).await?;
    let mut told = String::new();
    while let Some(reply) = session.next().await? {
        if let Reply::App(AppAnswer::Restores(doc)) = &reply {
            told = would_be(doc);
        }
    }
    goes_on(&told)?;
    if let Request::App { ask, .. } = request
        && let AppAsk::Restore { yes, .. } = &mut **ask
    {
        *yes = true;
    }
    Ok(())
}

/// The same of an application that is to be another zone's no more.
async fn promotes(session: &mut Session, request: &mut Request) -> Result<(), Failure> {
    session.ask(request.clone()).await?;
    let (mut told, mut keeps_all) = (String::new(), false);
    while let Some(reply) = session.next().await? {
        if let Reply::Zone(ZoneAnswer::Promotes(doc)) = &reply {
            (told, keeps_all) = (zones::would_be(doc), zones::keeps_all(doc));
        }
    }
    goes_on(&told)?;
    if let Request::Zone { ask: ZoneAsk::Promote { yes, lossless, .. } } = request {
        // Whoever was told that nothing is lost has agreed to nothing else.
        (*yes, *lossless) = (true, keeps_all);
    }
    Ok(())
}

/// Whether a person wants what was told. Who cannot be asked has to say so before.
pub(super) fn goes_on(told: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(Failure::new(Code::Refused, format!("{told} `--yes` does it")));
    }
    if is_meant(&format!("{told} Go on?")) {
        return Ok(());
    }
    Err(Failure::new(Code::Refused, "nothing was done"))
}

/// Whether somebody has typed this very command, rather than a script that runs it: an interactive shell gives each
/// command a process group, and what a script runs is in the script's.
fn was_typed() -> bool {
    getpgrp() == getpid()
}

fn is_meant(question: &str) -> bool {
    let mut err = io::stderr();
    let asked = write!(err, "{question} [y/N] ").and_then(|()| err.flush());
    let mut answer = String::new();
    let read = asked.and_then(|()| io::stdin().lock().read_line(&mut answer));
    read.is_ok() && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

/// The whole id of the member that `text` means, if it means one.
async fn whole(session: &mut Session, text: &str) -> Result<String, Failure> {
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
