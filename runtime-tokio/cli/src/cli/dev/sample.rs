//! The sample application of `quorate dev --sample`.

use std::path::Path;
use std::time::Duration;

use quorate_control::declaration::Request;
use quorate_control::operations::deploy::Apply;
use quorate_control::protocol::Failure;
use quorate_control::protocol::app::DoneDoc;
use quorate_control::session::Session;
use serde_json::json;

const PROGRAM: &str = include_str!("../../../../../docs/examples/shop.py");
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const USAGE: &str = "
The application `shop` is starting. It stores each order in SQLite.
Place an order:              curl -X POST http://127.0.0.1:8080/order
Count them:                  curl http://127.0.0.1:8080/
";

/// Installs the program in the cluster's directory, and defines it through the node in `data`.
pub(super) async fn apply(data: &Path) -> Result<(), Failure> {
    let program = data.with_file_name("shop.py");
    let failed = |error: &dyn std::error::Error| {
        Failure::failed(format!("cannot install {}: {error}", program.display()))
    };
    std::fs::write(&program, PROGRAM).map_err(|error| failed(&error))?;
    let definition = json!({
        "name": "shop",
        "run": ["python3", program.to_string_lossy()],
        "ready": "tcp:8080",
        "ttl": "5s",
        "database": { "main": { "path": "main.db" } },
    });
    let definition = serde_json::from_value(definition).map_err(|error| failed(&error))?;
    let apply = Apply { definition, without: Vec::new(), expected: None };
    let mut session = Session::open(data, true).await?;
    session.last::<DoneDoc>(Request::within(TIMEOUT, apply)).await?;
    Ok(())
}
