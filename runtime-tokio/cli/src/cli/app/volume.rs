//! `quorate app volume`.

use std::path::PathBuf;

use clap::Subcommand;
use quorate_control::declaration::Request;
use quorate_control::operations::app::{ExportVolume, ImportVolume};
use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;

use super::parse_point_in_time;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum VolumeCommand {
    /// Copy a directory on this node into a volume, while the application is not running
    Import {
        /// The application's name
        name: Name,
        /// The directory, which is left unchanged [default: the one at the volume's `path`]
        #[arg(long, value_name = "DIRECTORY")]
        from: Option<PathBuf>,
        /// The volume, if the application has several
        #[arg(long, value_name = "NAME")]
        volume: Option<Name>,
        /// Delete the files that the volume has now
        #[arg(long)]
        overwrite: bool,
    },
    /// Copy a volume, or a past state of it, to plain files on this node; the program keeps running
    Export {
        /// The application's name
        name: Name,
        /// The copy, which must not exist
        #[arg(long, value_name = "PATH")]
        to: PathBuf,
        /// Copy only this file or directory: relative to the volume, or as the program sees it
        #[arg(long, value_name = "PATH")]
        path: Option<String>,
        /// The point in time: "2026-12-21 14:30" or "14:30:05" (UTC), or an age such as 10m
        #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
        at: Option<u64>,
        /// The volume, if the application has several; of a stack, by its name in the Compose file
        #[arg(long, value_name = "NAME")]
        volume: Option<String>,
    },
}

/// Returns a path as the node needs it, whose working directory is another.
pub(in crate::cli) fn absolute(path: PathBuf) -> Result<String, Failure> {
    let path = std::path::absolute(path).map_err(|error| {
        Failure::usage(format!("cannot determine the file's absolute path: {error}"))
    })?;
    let text = path.into_os_string().into_string();
    text.map_err(|path| Failure::usage(format!("{} is not valid UTF-8: rename it", path.display())))
}

impl VolumeCommand {
    pub(in crate::cli) fn request(self) -> Result<Request, Failure> {
        Ok(match self {
            VolumeCommand::Import { name, from, volume, overwrite } => {
                let from = from.map(absolute).transpose()?;
                ImportVolume { name, volume, from, overwrite }.into()
            }
            VolumeCommand::Export { name, to, path, at, volume } => {
                ExportVolume { name, volume, to: absolute(to)?, path, at_ms: at }.into()
            }
        })
    }
}
