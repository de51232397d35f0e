//! Stores an artifact. Through a link, only what the running version lacks is sent.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use quorate_control::announcement::announce;
use quorate_control::blob_stream::pieces_of;
use quorate_control::operations::keys::GetLong;
use quorate_control::protocol::{Blob, Failure, Reply};
use quorate_control::session::Session;
use quorate_core::apps::program::artifact::key_prefix;
use quorate_core::apps::values::Name;
use quorate_platform::sys;

use super::delta::{self, HAS_IT, scratch_file};
use super::link;
use crate::cli::app_requests::definition_of;

/// Has the node encrypt and store the artifact `archive` of the application `name`, unless it has `key`.
pub(in crate::cli) async fn store(
    data: &Path,
    name: &Name,
    key: &str,
    mut archive: File,
) -> Result<(), Failure> {
    let Some(link) = link::current() else {
        let mut session = Session::open_soon(data, true).await?;
        if !read(&mut session, key, &mut io::sink()).await {
            session.put_long(Blob(key.into()), &mut pieces_of(archive)).await?;
        }
        return session.close().await;
    };
    let earlier = definition_of(data, name).await?.and_then(|it| it.artifact);
    let digest =
        earlier.as_ref().and_then(|it| it.split_once(':')).map_or("", |(_, digest)| digest);
    announce();
    let mut channel =
        link.helper(&["artifact", link.data(), key, &format!("{}{digest}", key_prefix(name))])?;
    if channel.line()? == HAS_IT {
        Ok(())
    } else {
        delta::upload(&mut channel, "the files", &mut archive).map(drop)
    }
}

/// The server's part. `base` is the key of the artifact from which it takes the unchanged parts.
pub(super) async fn receive(
    data: &Path,
    key: &str,
    base: &str,
    out: &mut File,
) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::failed(error.to_string());
    let mut session = Session::open_soon(data, true).await?;
    if read(&mut session, key, &mut io::sink()).await {
        return writeln!(out, "{HAS_IT}").map_err(failed);
    }
    writeln!(out).map_err(failed)?;
    let mut earlier = scratch_file().map_err(failed)?;
    // Without it, everything is sent.
    read(&mut Session::open_soon(data, true).await?, base, &mut earlier).await;
    let archive = scratch_file().map_err(failed)?;
    delta::receive(&earlier, &archive, &mut sys::stdin(), out).map_err(failed)?;
    session.put_long(Blob(key.into()), &mut pieces_of(archive)).await.map(drop)
}

/// Returns whether the whole artifact could be read, since a deploy is how its only copy is repaired.
async fn read(session: &mut Session, key: &str, to: &mut (dyn Write + Send)) -> bool {
    let read = async {
        let reference = Blob(key.into());
        session.ask(GetLong { reference, from: 0, to: None }).await.ok()?;
        while let Some(reply) = session.next().await.ok()? {
            if let Reply::Piece(piece) = reply {
                to.write_all(&piece).ok()?;
            }
        }
        Some(())
    };
    read.await.is_some()
}
