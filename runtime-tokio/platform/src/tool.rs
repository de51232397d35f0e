//! Runs the system's own tools, which report what Linux has in `/proc`.

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Time after which a tool is killed. `getent` can hang on an unreachable directory service.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the output of the first of `paths` that can be started, or `None` if it fails. The paths
/// are absolute and the environment is empty, because access decisions depend on the output.
pub(crate) fn output(paths: &[&str], arguments: &[&str]) -> Option<String> {
    let mut child = paths.iter().find_map(|path| {
        let mut command = Command::new(path);
        command.args(arguments).env_clear().current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()
    })?;
    let (stdout, (sender, receiver)) = (child.stdout.take(), mpsc::sync_channel(1));
    // If the thread cannot be started, the sender is dropped and the tool counts as failed.
    let _ = thread::Builder::new().spawn(move || {
        let mut bytes = Vec::new();
        if stdout.is_some_and(|mut stdout| stdout.read_to_end(&mut bytes).is_ok()) {
            let _ = sender.send(bytes);
        }
    });
    let bytes = receiver.recv_timeout(TIMEOUT).ok();
    if bytes.is_none() {
        let _ = child.kill();
    }
    // In a watchdog, the thread that reaps orphans may have taken the status.
    let has_output = bytes.as_ref().is_some_and(|bytes| !bytes.is_empty());
    let has_succeeded = child.wait().map_or(has_output, |status| status.success());
    Some(String::from_utf8_lossy(&bytes.filter(|_| has_succeeded)?).into_owned())
}

/// Returns the output of `ps`.
pub(crate) fn ps(arguments: &[&str]) -> Option<String> {
    output(&["/bin/ps", "/usr/bin/ps"], arguments)
}
