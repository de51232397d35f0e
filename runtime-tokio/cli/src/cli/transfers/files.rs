//! Requests that have a node read or write a path. The path is the user's, so it is copied to or from a
//! temporary directory on the server. That lasts as long as a script does, which ends with the connection.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_control::declaration::Request;
use quorate_control::operations::app::{ExportVolume, ImportVolume, Restore, Status};
use quorate_control::operations::deploy::ExportStack;
use quorate_control::protocol::Failure;
use quorate_control::protocol::app::AppDoc;
use quorate_control::session::Session;
use quorate_core::apps::record::State;
use quorate_core::apps::values::Name;

use crate::cli::output::{Output, note};
use crate::cli::progress::bar;
use crate::cli::remote::link::Link;
use crate::cli::remote::ssh::{Channel, forward};
use crate::cli::request::ask;

/// Prints a new directory in `$1` that belongs to the owner of `$2`.
const HOLD_DIRECTORY: &str = r#"set -e; d=$(mktemp -d "$1/quorate-transfer.XXXXXX"); trap 'rm -rf "$d"' EXIT
trap exit HUP PIPE TERM; chown --reference="$2" "$d"; echo "$d"; cat >/dev/null"#;
/// Writes `$3` bytes to the file `$2` in the data directory `$1`, and prints a line.
const HOLD_FILE: &str = r#"set -e; umask 077; f=$1/$2; trap 'rm -f "$f"' EXIT; trap exit HUP PIPE TERM
head -c "$3" >"$f"; [ "$(wc -c <"$f")" = "$3" ]; chown --reference="$1" "$f"; echo; cat >/dev/null"#;
const SCRATCH: &str = "/var/tmp";
/// A program's data is useless without its owners and modes.
const TAR_OPTIONS: &str = "--numeric-owner";

/// Gives the server's node a file that was staged in the link's directory, until the result is dropped.
pub(in crate::cli) fn stage(link: &Link, path: &Path) -> Result<Channel, Failure> {
    let unreadable = |error| Failure::storage(format!("cannot read {}: {error}", path.display()));
    let file = File::open(path).map_err(unreadable)?;
    let size = file.metadata().map_err(unreadable)?.len();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut channel = link.server().start(HOLD_FILE, &[link.data(), &name, &size.to_string()])?;
    match copy(file, channel.writer(), Some(size)) {
        Ok(()) => channel.line().map(|_| channel),
        Err(_) => Err(channel.failure()),
    }
}

fn copy(from: impl Read, to: &mut dyn io::Write, size: Option<u64>) -> io::Result<()> {
    let bar = bar(size).with_message("copying");
    let copied = forward(&mut bar.wrap_read(from), to);
    bar.finish_and_clear();
    copied
}

/// Sends a request to the node that can execute it, with the files that it names.
pub(in crate::cli) async fn ask_with_files(
    link: &Link,
    data: &Path,
    mut request: Request,
    out: &mut Output,
) -> Result<(), Failure> {
    if let Some(name) = needs_primary(&request) {
        prefer_primary(link, data, name).await?;
    }

    if let Some(to) = destination(&mut request) {
        let local = PathBuf::from(&*to);
        if local.symlink_metadata().is_ok() {
            return Err(Failure::refused(format!("{to} already exists: choose another name")));
        }
        let mut held = link.server().start(HOLD_DIRECTORY, &[SCRATCH, link.data()])?;
        let directory = held.line()?;
        *to = format!("{directory}/copy");
        ask(data, request, out).await?;
        return download(link, &directory, &local);
    }

    let Some(from) = source(&mut request) else { return ask(data, request, out).await };
    // A sandboxed node has a /var/tmp of its own.
    let mut held = link.server().start(HOLD_DIRECTORY, &[link.data(), link.data()])?;
    *from = upload(link, from.as_ref(), &held.line()?)?;
    ask(data, request, out).await
}

/// Returns the application whose latest data or restore points a request needs.
fn needs_primary(request: &Request) -> Option<&Name> {
    let restored = request.get::<Restore>().map(|it| &it.name);
    let stack = request.get::<ExportStack>().map(|it| &it.name);
    restored.or(stack).or(request.get::<ExportVolume>().map(|it| &it.name))
}

/// Returns the path that a request has the node write.
fn destination(request: &mut Request) -> Option<&mut String> {
    match request.get::<ExportStack>() {
        Some(_) => Some(&mut request.get_mut::<ExportStack>()?.to),
        None => Some(&mut request.get_mut::<ExportVolume>()?.to),
    }
}

/// Returns the path that a request has the node read.
fn source(request: &mut Request) -> Option<&mut String> {
    match request.get::<Restore>() {
        Some(_) => request.get_mut::<Restore>()?.from.as_mut(),
        None => request.get_mut::<ImportVolume>()?.from.as_mut(),
    }
}

/// Only the node that runs an application has its latest data and its restore points.
async fn prefer_primary(link: &Link, data: &Path, name: &Name) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, true).await?;
    if let Some(app) = session.last::<AppDoc>(Status { name: Some(name.clone()) }).await? {
        let ready = app.instances.iter().find(|it| it.state == State::Ready);
        ready.inspect(|it| link.prefer(&it.node));
    }
    session.close().await
}

fn no_tar(error: &io::Error) -> Failure {
    Failure::failed(format!("cannot run `tar`: {error}"))
}

/// Copies a file or directory into the server's `directory`, and returns its path there.
fn upload(link: &Link, path: &Path, directory: &str) -> Result<String, Failure> {
    let path = path.canonicalize().map_err(|error| crate::cli::input::unreadable(path, &error))?;
    let name = format!("./{}", path.file_name().unwrap_or_default().to_string_lossy());
    let parent = path.parent().unwrap_or(&path);
    // An SQLite database is incomplete without these.
    let beside = ["-wal", "-journal"].map(|end| format!("{name}{end}"));
    let mut tar = Command::new("tar");
    tar.args(["-cf", "-", TAR_OPTIONS, &name])
        .args(beside.iter().filter(|it| parent.join(it).is_file()));
    let mut tar =
        tar.current_dir(parent).stdout(Stdio::piped()).spawn().map_err(|it| no_tar(&it))?;
    let script = format!(
        r#"cd "$1" && tar -xpf - {TAR_OPTIONS} && if [ -f "$2" ]; then chown --reference=. ./*; fi"#
    );
    let sent = link.server().run(
        &script,
        &[directory, &name],
        &mut tar.stdout.take().expect("it is a pipe"),
    );
    let is_whole = tar.wait().map_err(|it| no_tar(&it))?.success();
    sent?;
    if !is_whole {
        return Err(Failure::failed(format!(
            "cannot read all of {}; nothing was changed",
            path.display()
        )));
    }
    Ok(format!("{directory}/{name}"))
}

/// Moves `copy` in the server's `directory` to `to`, which gets all of it or nothing.
fn download(link: &Link, directory: &str, to: &Path) -> Result<(), Failure> {
    let unwritable = |error| Failure::storage(format!("cannot write {}: {error}", to.display()));
    let draft = tempfile::tempdir_in(to.parent().unwrap_or(to)).map_err(unwritable)?;
    let mut channel = link
        .server()
        .start(&format!(r#"cd "$1" && tar -cf - {TAR_OPTIONS} copy"#), &[directory])?;
    let mut tar = Command::new("tar");
    tar.args(["-xpf", "-", TAR_OPTIONS]).current_dir(draft.path()).stdin(Stdio::piped());
    let mut tar = tar.spawn().map_err(|it| no_tar(&it))?;
    let copied = copy(&mut channel.output, &mut tar.stdin.take().expect("it is a pipe"), None);
    let is_whole = tar.wait().map_err(|it| no_tar(&it))?.success();
    copied.map_err(unwritable)?;
    channel.finish()?;
    if !is_whole {
        return Err(unwritable(io::Error::other("`tar` has failed")));
    }
    fs::rename(draft.path().join("copy"), to).map_err(unwritable)?;
    note(&format!("copied it from {} to {}", link.server(), to.display()));
    if !nix::unistd::geteuid().is_root() {
        note(
            "its files now belong to you: only root's copy keeps their owners, which a database server may need",
        );
    }
    Ok(())
}
