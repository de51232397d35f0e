//! The programs that are ready on this node, as the ingress, jobs and `app exec` find them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::jobs::Job;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::{NodeId, bug};
use quorate_runtime_tokio::{Node, task};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use crate::jobs::Scheduler;
use crate::program::Program;
use crate::provision::Provisions;
use crate::usage::{self, Meter};

/// A program that is ready.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    /// The latest definition that describes the program.
    pub(crate) definition: Arc<Definition>,
    pub(crate) program: Program,
    /// Has a receiver for each open HTTP connection of an ingress.
    pub(crate) connections: watch::Sender<()>,
    pub(crate) usage: watch::Receiver<usage::History>,
}

type Schedulers = BTreeMap<Name, (watch::Sender<Job>, AbortOnDropHandle<()>)>;

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Serving(Arc<Mutex<BTreeMap<Name, (Served, Schedulers)>>>);

impl Serving {
    /// Returns a ready program, and a guard that delays its stop. No guard is issued once it is draining.
    pub(crate) fn get(&self, app: &Name) -> Option<(Served, watch::Receiver<()>)> {
        self.lock().get(app).map(|(served, _)| (served.clone(), served.connections.subscribe()))
    }

    pub(crate) fn begin(&self, definition: Arc<Definition>, program: Program, me: NodeId) {
        self.lock().entry(definition.name.clone()).or_insert_with(|| {
            let (history, usage) = watch::channel(usage::History::default());
            // A simulated program has no processes.
            if let Some(meter) = Meter::new(&definition, &program, me).filter(|_| !cfg!(madsim)) {
                task::spawn(usage::record(meter, history));
            }
            let served = Served { definition, program, connections: watch::Sender::new(()), usage };
            (served, Schedulers::new())
        });
    }

    /// Refuses new connections and ends the jobs. The future waits until the ingress of every node has seen
    /// that the program is stopping, and has finished its requests.
    pub(crate) fn drain(&self, app: &Name) -> impl Future<Output = ()> + Send + use<> {
        let served = self.lock().remove(app).map(|(served, _)| served);
        async move {
            let Some(Served { definition, connections, .. }) = served else { return };
            bug!(stop_without_draining => return);
            let drain =
                Duration::from_millis(definition.http.as_ref().map_or(0, |http| http.drain.0));
            if timeout(drain, connections.closed()).await.is_err() {
                let open = connections.receiver_count();
                info!(app = %definition.name, open, "stopping with connections that `http.drain` did not end");
            }
        }
    }

    /// Follows the changes of definitions that need no restart.
    pub(crate) fn reconcile(&self, view: &View, node: &Node, provisions: &Provisions) {
        for (app, (served, schedulers)) in self.lock().iter_mut() {
            let running = &served.definition;
            let differs = |it: &&Definition| {
                (&it.http, &it.tcp, &it.job) != (&running.http, &running.tcp, &running.job)
            };
            let latest = view.app(app).map(|app| &app.definition);
            match latest.filter(differs).filter(|latest| latest.runs_like(running)) {
                Some(latest) => served.definition = Arc::new(latest.clone()),
                None if schedulers.len() == running.job.len() => continue,
                None => {}
            }
            let jobs = provisions.locate(&served.definition).job;
            schedulers.retain(|name, _| jobs.contains_key(name));
            for (name, job) in jobs {
                if let Some((current, _)) = schedulers.get(&name) {
                    current.send_replace(job);
                    continue;
                }
                let (current, job) = watch::channel(job);
                let program = served.program.clone();
                let scheduler = Scheduler {
                    node: node.clone(),
                    program,
                    app: app.clone(),
                    name: name.clone(),
                    job,
                };
                schedulers
                    .insert(name, (current, AbortOnDropHandle::new(task::spawn(scheduler.run()))));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Name, (Served, Schedulers)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
