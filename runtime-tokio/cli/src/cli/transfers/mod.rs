//! Sends a request about an application, with its [`files`] if it goes through a [link](super::remote).

pub(super) mod files;

use std::path::Path;
use std::time::Duration;

use quorate_control::declaration::Request;
use quorate_control::operations::program::{Logs, StackService};
use quorate_control::protocol::deploy::StackServiceRequest;
use quorate_control::protocol::{Code, Failure};
use tokio::time::sleep;

use self::files::ask_with_files;
use super::remote::link;
use super::request::ask;
use crate::cli::output::{Output, note};

const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// A log that is being followed continues on another server if this one fails.
pub(in crate::cli) async fn ask_app(
    data: &Path,
    mut request: Request,
    out: &mut Output,
) -> Result<(), Failure> {
    let Some(link) = link::current() else { return ask(data, request, out).await };
    loop {
        let result = Box::pin(ask_with_files(link, data, request.clone(), out)).await;
        let Some(lines) = lines_of_followed_log(&mut request) else { return result };
        match result {
            Err(failure) if failure.code == Code::Unreachable => {
                note(&format!("{failure}; reconnecting"));
            }
            result => return result,
        }
        *lines = 0;
        sleep(RECONNECT_INTERVAL).await;
    }
}

/// Returns the number of earlier lines that a request asks for, if it follows a log.
fn lines_of_followed_log(request: &mut Request) -> Option<&mut u64> {
    if request.get::<Logs>().is_some_and(|logs| logs.follow) {
        return request.get_mut::<Logs>().map(|logs| &mut logs.lines);
    }
    let StackServiceRequest::Logs { follow: true, lines, .. } =
        &mut request.get_mut::<StackService>()?.ask
    else {
        return None;
    };
    Some(lines)
}
