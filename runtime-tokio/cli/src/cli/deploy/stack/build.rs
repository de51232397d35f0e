//! Builds a project's images, with this machine's engine or a server's.

use std::io::{self, Write};
use std::process::Stdio;

use quorate_control::protocol::Failure;
use quorate_core::hash::Hash;
use quorate_runtime_tokio::host::secret;
use quorate_stack::{Compose, Files, Reading};

use crate::cli::output::note;
use crate::cli::remote::images::Built;
use crate::cli::remote::link;

/// Builds the project's images.
#[expect(clippy::disallowed_methods, reason = "a child process needs the real stream")]
pub(super) fn run(
    files: &Files,
    reading: &Reading,
    compose: &Compose,
    wants_server: bool,
) -> Result<Built, Failure> {
    let (input, tags) = reading.for_build(&format!("localhost/quorate-build:{}-", Hash(secret())));
    if tags.is_empty() {
        return Ok(Built::default());
    }
    let mut command = files.build_command(compose, reading);
    command.envs(link::current().map(|it| ("DOCKER_DEFAULT_PLATFORM", it.platform())));
    let builder = link::current().filter(|_| wants_server || !reaches_engine(compose));
    if let Some(link) = builder {
        command.env("DOCKER_HOST", format!("unix://{}", link.engine()?.display()));
        // The user's own choices are for this machine's engine.
        for variable in
            ["DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH", "BUILDX_BUILDER"]
        {
            command.env_remove(variable);
        }
    }
    let place = builder.map_or_default(|it| format!(" on {}", it.server()));
    note(&format!("building the images{place}; `--no-build` skips this"));
    let cannot = |error| Failure::failed(format!("cannot run Compose: {error}"));
    // Standard output may be JSON.
    command.stdin(Stdio::piped()).stdout(io::stderr());
    let mut child = command.spawn().map_err(cannot)?;
    // If it has exited early, it has said why.
    let _ = child.stdin.take().expect("it is a pipe").write_all(&input);
    match child.wait().map_err(cannot)?.success() {
        true => Ok(Built { tags, is_on_server: builder.is_some() }),
        false => Err(Failure::failed("`docker compose build` has failed, and nothing was changed")),
    }
}

fn reaches_engine(compose: &Compose) -> bool {
    compose.command().arg("ls").output().is_ok_and(|it| it.status.success())
}
