//! One run: sets the hosts up as the guides do, and carries out a plan.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::time::Duration;

use madsim::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::apps::{follow, new_database};
use crate::definition::write_definition;
use crate::disks::FOUNDER;
use crate::plan::{Action, Definition, Host, Plan, REMOTE};
use crate::report::{require, say};
use crate::world::{World, eventually};
use crate::{
    apps, audit, catalogue, cluster, deploys, disks, drills, events, ingress, inspect, mirror,
    recovery, snapshots, stores, watchdog,
};

const SETUP_TIME: Duration = Duration::from_secs(60);
/// The operator interrupts a casual command, such as a watch, after this time.
const GLANCE: Duration = Duration::from_secs(3);

/// Carries out a plan in the current directory. Returns only if every property holds.
pub fn simulate(plan: Plan) {
    let mut runtime =
        madsim::runtime::Runtime::with_seed_and_config(plan.seed, madsim::Config::default());
    // A database snapshot is written by two threads, for which the simulation waits.
    runtime.set_allow_system_thread(true);
    runtime.block_on(async move {
        let world = Rc::new(World::new(&plan));
        watchdog::install(Rc::clone(&world));
        set_up(&world).await;
        for host in world.hosts.iter().filter(|_| plan.features.sharing) {
            spawn_local(events::run(Rc::clone(&world), *host));
        }
        for host in world.hosts.iter().filter(|_| plan.features.ingress) {
            spawn_local(ingress::visit(Rc::clone(&world), *host));
        }
        let mut pending: Vec<JoinHandle<()>> = Vec::new();
        for step in plan.steps {
            sleep(Duration::from_millis(step.after_ms)).await;
            let is_exclusive =
                matches!(step.action, Action::Disk(_) | Action::Inspect | Action::Recover);
            if is_exclusive {
                join(&mut pending).await;
            }
            let task = spawn_local(perform(Rc::clone(&world), step.host, step.action));
            if step.hasty && !is_exclusive {
                pending.push(task);
            } else {
                join(&mut vec![task]).await;
            }
        }
        join(&mut pending).await;
        recovery::perform(&world).await;
        for host in &world.hosts {
            inspect::check_metrics(&world, *host).await;
        }
        audit::verify(&world).await;
        if plan.features.etcd {
            cluster::check_etcd(&world).await;
        }
        if plan.features.snapshots {
            snapshots::check_restore(&world).await;
        }
        if let Some(drill) = plan.drill {
            drills::perform(&world, drill).await;
        }
        crate::coverage::report();
        // The nodes are still running, and cannot be dropped outside the simulation.
        std::process::exit(0);
    });
}

async fn join(tasks: &mut Vec<JoinHandle<()>>) {
    for task in tasks.drain(..) {
        task.await.expect("the operator's tasks are never aborted");
    }
}

async fn perform(world: Rc<World>, host: Host, action: Action) {
    match action {
        Action::Type(line) if line.starts_with("cluster init") => {
            cluster::init(&world, host, &line).await;
        }
        Action::Type(line) => drop(world.run_with(host, &line, Vec::new(), GLANCE).await),
        Action::Store(action) => stores::perform(&world, host, action).await,
        Action::Cluster(action) => cluster::perform(&world, host, action).await,
        Action::App(action) if world.has_shop => apps::perform(&world, host, action).await,
        Action::App(_) => {}
        Action::Fault(fault) => world.inject(host, fault),
        Action::Disk(action) => disks::perform(&world, host, action).await,
        Action::Inspect => inspect::perform(&world, host).await,
        Action::Recover => recovery::perform(&world).await,
    }
}

async fn set_up(world: &World) {
    fs::write("secret", "0123456789abcdef0123456789abcdef\n")
        .and_then(|()| fs::set_permissions("secret", fs::Permissions::from_mode(0o600)))
        .and_then(|()| fs::write("passphrase", "correct horse"))
        .and_then(|()| fs::set_permissions("passphrase", fs::Permissions::from_mode(0o600)))
        .and_then(|()| {
            fs::write("web.toml", "name = \"web\"\nmode = \"pool\"\ncount = 2\nrun = [\"web\"]\n")
        })
        .expect("the run's directory is writable");
    for (number, settings) in catalogue::OTHER.iter().enumerate() {
        fs::write(
            format!("other{number}.toml"),
            format!("name = 'other'\nrun = ['web']\n{settings}"),
        )
        .expect("the run's directory is writable");
    }
    snapshots::create_locations();
    for host in &world.hosts {
        world.learn_id(*host).await;
        world.start(*host);
    }
    let until = async |what: &str, condition: &dyn Fn() -> bool| {
        require!(
            Recovery,
            eventually(SETUP_TIME, async || condition()).await,
            "{what} during the setup"
        );
    };
    for host in &world.hosts {
        let is_ready = eventually(SETUP_TIME, async || inspect::is_ready(*host).await).await;
        require!(
            Recovery,
            is_ready,
            "the cluster does not form: {:?}",
            world.look(*host, "doctor").await
        );
    }
    if world.features.deploys {
        deploys::set_up(world).await;
    }
    if world.has_shop {
        world
            .run(
                FOUNDER,
                &format!("app apply {}", write_definition(world, FOUNDER, Definition::Correct)),
            )
            .await;
        let (load, _) = new_database(world);
        eventually(SETUP_TIME, async || world.run(FOUNDER, &load).await.is_ok()).await;
        until("shop does not commit", &|| world.shop.borrow().commits > 0).await;
        if world.has_remote() {
            require!(Recovery, follow(world, FOUNDER, REMOTE).await.is_ok(), "b1 cannot follow");
        }
    }
    if let Some(owner) = world.features.mirror {
        mirror::connect(world, owner).await;
    }
    say("# the setup is complete");
}
