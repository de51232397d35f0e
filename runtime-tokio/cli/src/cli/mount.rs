//! `quorate mount`: shows a store as files until it is interrupted or unmounted.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_control::protocol::Failure;

#[derive(Args, Clone, Debug)]
pub(super) struct MountArgs {
    /// An empty directory
    directory: PathBuf,
    /// Refuse all changes
    #[arg(long)]
    read_only: bool,
}

#[cfg(all(feature = "mount", target_os = "linux"))]
pub(super) async fn run(data: &Path, args: MountArgs) -> Result<(), Failure> {
    use nix::sys::signal::Signal;

    use super::output::note;
    use super::signals::{listen, listen_unless_ignored, next};

    let at = args.directory.display();
    let failed = |error| Failure::failed(format!("the mount on {at}: {error}"));
    let mut terminate = listen(Signal::SIGTERM).map_err(failed)?;
    let mut interrupt = listen(Signal::SIGINT).map_err(failed)?;
    let mut hangup = listen_unless_ignored(Signal::SIGHUP).map_err(failed)?;
    let mut signalled = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = next(&mut hangup) => {}
        }
    };
    let mut mount = quorate_mount::Mount::start(data, &args.directory, args.read_only).await?;
    note(&format!("mounted on {at}; press Ctrl-C to unmount"));
    tokio::select! {
        ended = mount.ended() => return ended.map_err(failed),
        () = signalled() => mount.unmount().map_err(failed)?,
    }
    let waiting = async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        note("unmounted, but still in use; press Ctrl-C again to discard unsaved changes");
        std::future::pending().await
    };
    tokio::select! {
        ended = mount.ended() => ended.map_err(failed),
        () = signalled() => Err(Failure::failed(format!("{at} was still in use"))),
        never = waiting => never,
    }
}

#[cfg(not(all(feature = "mount", target_os = "linux")))]
pub(super) async fn run(_: &Path, args: MountArgs) -> Result<(), Failure> {
    let message = format!(
        "cannot mount {}: that needs Linux, and a binary with the default feature `mount`",
        args.directory.display()
    );
    Err(Failure::usage(message))
}
