//! The program `shop`, which commits orders to its database.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use serde_json::Value;
use tokio::os::Process;
use tokio::task::AbortOnDropHandle;
use tokio::time::{Instant, sleep_until};

use crate::archiver::{Archiver, Request};
use crate::confinement;
use crate::gate::{EXITED, Gate, Order};
use crate::plan::{HOSTS, Host, REMOTE};
use crate::report::{require, say};
use crate::shop::{Credentials, Instance};
use crate::sqlite::Connection;
use crate::uploads;
use crate::world::World;
use crate::{deploys, services};

const COMMIT_INTERVAL: Duration = Duration::from_millis(700);

/// Removes a program from the [`Shop`](crate::shop::Shop) when its process ends.
struct Running(Rc<World>, Host);

impl Drop for Running {
    fn drop(&mut self) {
        let mut shop = self.0.shop.borrow_mut();
        let credentials = shop.running.remove(&self.1).and_then(|it| it.credentials);
        shop.former_credentials.extend(credentials);
        say(format_args!("# shop ends on {}", HOSTS[self.1]));
    }
}

pub struct Program {
    world: Rc<World>,
    host: Host,
    database: Connection,
    directory: Option<PathBuf>,
    /// The paths that were renamed or deleted since the last acknowledged commit.
    removed: Vec<String>,
    _tasks: Vec<AbortOnDropHandle<()>>,
    _running: Running,
}

impl Program {
    /// Starts the program, and checks what it finds.
    pub fn start(
        world: &Rc<World>,
        (host, node): (Host, Process),
        env: &Value,
    ) -> Result<Program, String> {
        let path = env["QUORATE_DATABASE_MAIN"].as_str().expect("shop has a database");
        let mut database = Connection::open(path);
        // A database that the node has created is empty.
        let has_table =
            !database.query("SELECT 1 FROM sqlite_schema WHERE name = 'orders'")?.is_empty();
        let orders = if has_table { database.query("SELECT id FROM orders")? } else { Vec::new() };
        let instance = Instance {
            crash: Rc::default(),
            orders: BTreeSet::from_iter(orders),
            origin: database.query("PRAGMA user_version")?[0],
            directory: env["QUORATE_FILES_1"].as_str().map(PathBuf::from),
            credentials: world.features.confined.then(|| Credentials::new(host, node, env)),
        };
        let (name, mut shop) = (HOSTS[host], world.shop.borrow_mut());
        say(format_args!("# shop starts on {name} with {} orders", instance.orders.len()));
        if !shop.is_excused {
            let lost: Vec<_> = shop.acknowledged.difference(&instance.orders).collect();
            require!(
                Durability,
                lost.is_empty(),
                "shop starts on {name} without the orders {lost:?}"
            );
        }
        shop.check_uploads(host, &instance);
        for other in shop.running.keys() {
            let is_split = shop.is_excused && (*other == REMOTE) != (host == REMOTE);
            require!(
                Exclusion,
                is_split,
                "shop starts on {name} while it runs on {}",
                HOSTS[*other]
            );
        }
        let client = instance.credentials.clone();
        let client = client.map(|it| spawn_local(confinement::on_start(Rc::clone(world), it)));
        let has_server = world.features.sharing || world.features.ingress;
        let server = has_server.then(|| spawn_local(services::serve(Rc::clone(world), host)));
        let directory = instance.directory.clone();
        shop.running.insert(host, instance);
        (shop.starts, shop.has_moved) = (shop.starts + 1, path.ends_with("mian.db"));
        Ok(Program {
            world: Rc::clone(world),
            host,
            database,
            directory,
            removed: Vec::new(),
            _tasks: client.into_iter().chain(server).map(AbortOnDropHandle::new).collect(),
            _running: Running(Rc::clone(world), host),
        })
    }

    /// Takes orders until the program stops or crashes, and returns how it ended.
    pub async fn run(
        mut self,
        gate: &mut Gate,
        archiver: &mut Option<Archiver>,
    ) -> Result<&'static str, String> {
        let crash = Rc::clone(&self.world.shop.borrow().running[&self.host].crash);
        let first_minute = deploys::minute();
        let mut next_order = Instant::now();
        loop {
            let has_node = gate.has_node();
            let is_capture = tokio::select! {
                biased;
                () = crash.notified() => break,
                order = gate.next() => match order {
                    Order::Capture => true,
                    Order::Run(number) => {
                        deploys::on_job(&self.world, self.host, first_minute);
                        gate.ran(number, true).await;
                        continue;
                    }
                    Order::Begin | Order::Stop => {
                        self.database.close();
                        return Ok(EXITED);
                    }
                },
                () = sleep_until(next_order), if has_node => {
                    next_order = Instant::now() + COMMIT_INTERVAL;
                    false
                }
            };
            let task = async {
                if is_capture {
                    capture(gate, archiver).await
                } else {
                    self.work(gate, archiver).await
                }
            };
            tokio::select! {
                biased;
                () = crash.notified() => {
                    // The archiver may be in the middle of a request, so it dies too.
                    *archiver = None;
                    break;
                }
                result = task => result?,
            }
        }
        Ok("it was killed by signal 11")
    }

    /// Takes one order. With uploads, it sometimes also changes an older one.
    async fn work(
        &mut self,
        gate: &mut Gate,
        archiver: &mut Option<Archiver>,
    ) -> Result<(), String> {
        let order = self.world.unique() as i64;
        if let Some(directory) = &self.directory {
            self.world.shop.borrow_mut().uploads.write(directory, order);
        }
        if self.commit(&format!("INSERT INTO orders VALUES ({order})"), gate, archiver).await? {
            let mut shop = self.world.shop.borrow_mut();
            shop.acknowledged.insert(order);
            shop.running.get_mut(&self.host).expect("it runs").orders.insert(order);
            (shop.last_writer, shop.commits) = (self.host, shop.commits + 1);
            shop.is_just_restored = false;
        }
        let Some(directory) = self.directory.clone() else { return Ok(()) };
        // Not random, so that a saved plan meets the same changes after the product has changed.
        let older = {
            let orders = &self.world.shop.borrow().running[&self.host].orders;
            orders.iter().nth(order as usize % 5).copied()
        };
        match (order % 6, older, archiver) {
            (0, Some(order), _) => self.removed.extend(uploads::rename(&directory, order)),
            (2, Some(order), archiver) => {
                {
                    let mut shop = self.world.shop.borrow_mut();
                    shop.acknowledged.remove(&order);
                    shop.running.get_mut(&self.host).expect("it runs").orders.remove(&order);
                }
                let sql = format!("DELETE FROM orders WHERE id = {order}");
                if self.commit(&sql, gate, archiver).await? {
                    let deleted = self.world.shop.borrow_mut().uploads.delete(&directory, order);
                    self.removed.extend(deleted);
                }
            }
            (3, _, Some(archiver)) => archiver.perform(Request::Maintain, gate).await?,
            _ => {}
        }
        Ok(())
    }

    /// Runs a statement as the commit gate orders it: the files first. Returns whether it is acknowledged.
    async fn commit(
        &mut self,
        sql: &str,
        gate: &mut Gate,
        archiver: &mut Option<Archiver>,
    ) -> Result<bool, String> {
        if let Some(archiver) = archiver {
            archiver.perform(Request::Barrier, gate).await?;
        }
        if !gate.has_node() {
            return Ok(false);
        }
        let _ = self.database.query("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY)");
        let written = self.database.query(sql);
        let written = written.inspect_err(|error| tracing::info!(error, "shop cannot write"));
        let is_acknowledged = written.is_ok() && gate.commit(0).await;
        tracing::debug!(sql, is_acknowledged, "shop's commit is answered");
        if is_acknowledged {
            self.world.shop.borrow_mut().uploads.removed.extend(self.removed.drain(..));
        }
        Ok(is_acknowledged)
    }
}

/// Replicates the directories, and lets the node release the replies that wait for them.
async fn capture(gate: &mut Gate, archiver: &mut Option<Archiver>) -> Result<(), String> {
    let archiver = archiver.as_mut().expect("only a program with directories is asked");
    archiver.perform(Request::Capture, gate).await?;
    gate.captured().await;
    Ok(())
}
