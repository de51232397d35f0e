//! The `--timeout` option of the commands that need a cluster.

use std::time::Duration;

use clap::Args;

use crate::client::input::duration;
use crate::declaration::{Client, Command, Operation, Request};
use crate::protocol::Failure;

/// The `--timeout` option of ordinary cluster requests.
#[derive(Args, Clone, Copy, Debug)]
pub(in crate::operations) struct RequestTimeout {
    /// Fail if the request has not completed within this time
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(in crate::operations) timeout: Duration,
}

/// The `--timeout` option of slow cluster requests, with a longer default.
#[derive(Args, Clone, Copy, Debug)]
pub(in crate::operations) struct LongTimeout {
    /// Fail if the request has not completed within this time
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(in crate::operations) timeout: Duration,
}

// A command whose arguments are an operation and a timeout. A doc comment here would replace the operation's help.
#[derive(Debug, Args)]
pub(in crate::operations) struct Timed<O: Args> {
    #[command(flatten)]
    operation: O,
    /// Fail if the request has not completed within this time
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    timeout: Duration,
}

impl<O: Operation + Args> Command for Timed<O> {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Request::within(self.timeout, self.operation)).await
    }
}
