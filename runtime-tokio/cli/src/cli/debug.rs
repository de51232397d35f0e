//! `quorate debug`: saves the flight recorder's capsule.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;

use super::destination::{Destination, Readers, holds_other_data};
use super::output::Output;
use quorate_control::date::now_ms;
use quorate_control::operations::node::Capture;
use quorate_control::protocol::{Failure, Reply};
use quorate_control::session::Session;

/// How every capsule begins.
const MAGIC: &[u8] = b"quorate flight recorder\n";

#[derive(Clone, Debug, Subcommand)]
pub(super) enum DebugCommand {
    /// Save the node's recent inputs as a capsule for `quorate sim replay`
    ///
    /// The node must run with --flight-recorder. The capsule contains your data and the store's
    /// encryption keys, but not the node's private key.
    Capture {
        /// The file to write, which may replace only another capsule; `-` writes standard output [default: quorate-TIME.capsule]
        file: Option<PathBuf>,
    },
}

pub(super) async fn run(
    data: &Path,
    DebugCommand::Capture { file }: DebugCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let path = file.unwrap_or_else(|| format!("quorate-{}.capsule", now_ms()).into());
    let mut session = Session::open_soon(data, true).await?;
    let saved = save(&path, &mut session).await;
    let closed = session.close().await;
    if let Some(bytes) = saved? {
        let file = path.display().to_string();
        let summary = match output.is_json() {
            true => serde_json::json!({ "file": file, "bytes": bytes }).to_string(),
            false => format!(
                "saved {file} ({bytes} bytes); it contains your data, so share it with care"
            ),
        };
        output.raw(format!("{summary}\n").as_bytes())?;
    }
    closed
}

/// Writes the capsule and returns its size, or `None` if it went to stdout, where no summary may be
/// printed.
async fn save(path: &Path, session: &mut Session) -> Result<Option<usize>, Failure> {
    let cannot =
        |error: io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let mut file = Destination::open(path, Readers::Nobody).map_err(cannot)?;
    if !file.is_stdout && holds_other_data(path, MAGIC).map_err(cannot)? {
        let message =
            format!("{} exists and is not a capsule: choose another name", path.display());
        return Err(Failure::refused(message));
    }
    session.ask(Capture).await?;
    let mut bytes = 0;
    while let Some(reply) = session.next().await? {
        if let Reply::Piece(piece) = reply {
            file.write_all(&piece).map_err(cannot)?;
            bytes += piece.len();
        }
    }
    let is_stdout = file.is_stdout;
    file.finish().map_err(cannot)?;
    Ok((!is_stdout).then_some(bytes))
}
