//! Moves a project that plain Compose runs on this node into a stack, with its data.

use std::path::Path;
use std::sync::Arc;

use quorate_app_host::{DatabaseError, Import, Original};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Kind;
use quorate_core::apps::record::App;
use quorate_core::apps::stack::VOLUME;
use quorate_core::apps::stack::plan::TakeOver;
use quorate_core::procedures::ShortIds;
use quorate_core::procedures::take_over::check_take_over;
use quorate_runtime_tokio::task;
use quorate_stack::Project;
use tracing::warn;

use super::progress::{ProgressDoc, announce};
use super::staging::stage;
use crate::app::Apps;
use crate::app::restore::lock_timeout;
use crate::date::now_ms;
use crate::handles::Replies;
use crate::protocol::Failure;
use crate::refusals::refusal;

/// Starts the original project again if the command goes away while its data is being copied.
struct Interruption(Option<Arc<Original>>);

impl Drop for Interruption {
    fn drop(&mut self) {
        let Some(original) = self.0.take() else { return };
        task::spawn(async move {
            // A container that is still stopping would ignore the start.
            if let Err(error) = original.stop().await.map(drop).and(original.resume().await) {
                warn!(%error, "cannot start the project of an interrupted take-over: run `docker compose up -d`");
            }
        });
    }
}

/// Stops a project for `copy`, and starts it again unless that succeeds. Returns the services that the engine
/// may still restart.
async fn while_stopped(
    original: Original,
    copy: impl Future<Output = Result<(), DatabaseError>>,
) -> Result<Vec<String>, Failure> {
    let original = Arc::new(original);
    let mut interruption = Interruption(Some(Arc::clone(&original)));
    let copied = match original.stop().await {
        Ok(restarting) => copy.await.map(|()| restarting).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    interruption.0 = None;
    let why = match copied {
        Ok(restarting) => return Ok(restarting),
        Err(why) => why,
    };
    let state = match original.resume().await {
        Ok(()) => "runs under Compose again".to_owned(),
        Err(error) => format!("cannot be started again ({error}): run `docker compose up -d`"),
    };
    Err(Failure::failed(format!("its data was not copied: {why}. The project {state}")))
}

/// Copies the data of the project that plain Compose runs on this node. Whatever can fail without its data
/// is checked while it still serves.
pub(super) async fn take_over(
    apps: &Apps<'_>,
    definition: &mut Definition,
    project: &Project,
    directory: &Path,
    progress: &Replies<ProgressDoc>,
) -> Result<(), Failure> {
    let name = &definition.name.clone();
    let view = apps.view().await?;
    let image = definition.volume_image().expect("a stack has a volume");
    let is_retry = apps.has_failed_take_over(&view, name).await;
    check_take_over(&view, definition, is_retry).map_err(|why| refusal(name, &why, &ShortIds))?;
    let app =
        App { definition: definition.clone(), build: 0, stopped: true, moved: None, zone: None };
    let replica = apps.replica(&app, image)?;
    let runner = apps.handles.apps.as_ref().expect("a node with a replica runs applications");
    let original = runner.find_original(definition, project, directory).await;
    let original = original.map_err(|error| Failure::refused(error.to_string()))?;
    announce(progress, "the nodes are fetching and checking the images".to_owned()).await?;
    stage(apps, definition, Kind::Deploy).await?;
    apps.write(name, |_, build| Ok(App { build, ..app.clone() })).await?;
    let view = apps.view().await?;
    apps.check_sole_replica(&view, name, image).await?;
    announce(progress, format!("stopping the project `{}`, and copying its data", project.name()))
        .await?;
    let mut import =
        Import::new(definition.clone(), VOLUME.parse().expect("it is a valid name"), None);
    // An earlier attempt may have copied data that the project has changed since.
    import.overwrite = is_retry;
    import.parts = Some(original.data.clone());
    let mut at_ms = 0;
    let copy = async {
        at_ms = now_ms();
        replica.import_volume(import, lock_timeout(&view, &app)).await
    };
    let restarting = while_stopped(original, copy).await?;

    // A later deploy from that directory leaves out the files that have not changed since.
    let plan = definition.stack.as_mut().and_then(|it| it.plan.as_mut());
    let take_over = TakeOver { checkout: project.checkout().to_owned(), at_ms };
    plan.expect("a new version has a plan").take_over = Some(take_over);
    let app = App { definition: definition.clone(), ..app };
    apps.write(name, |_, build| Ok(App { build, ..app.clone() })).await?;
    apps.start_from_here(&app).await?;
    let advice = match restarting.is_empty() {
        true => "`docker compose up -d --force-recreate` returns to them",
        false => {
            "the engine may start them after a reboot, so run `docker compose down` once the stack works"
        }
    };
    announce(
        progress,
        format!("the original containers are stopped, and their data is unchanged; {advice}"),
    )
    .await
}
