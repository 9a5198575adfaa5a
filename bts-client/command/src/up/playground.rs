//! The processes of `bts up`. The buttons of the console start and stop them.

use std::time::{Duration, Instant};

use bts_client::Client;
use bts_cluster::{Process, Processes};
use bts_link::replica_name;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::demo::{self, Producer};
use super::directory::{Directory, REPLICAS, WORKERS};
use crate::exit::{Exit, Failure};
use crate::process::program;
use crate::web::console::{Button, Controls};

/// The hidden command that runs a lying replica.
pub(crate) const LIAR_COMMAND: &str = "demo-liar";

/// Time between two checks of the processes.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long a replica may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A worker that has ended is replaced after this time.
const WORKER_PAUSE: Duration = Duration::from_secs(8);
/// The index of the worker that can be told to lie.
const LYING_WORKER: usize = 2;

pub(super) struct Playground<'a> {
    directory: &'a Directory,
    replicas: Processes,
    /// The replica that lies.
    liar: Option<u32>,
    /// `None` unless the demo runs. While it runs, `workers` has one element for each name in
    /// `WORKERS`.
    producer: Option<Producer>,
    workers: Vec<Worker>,
    worker_lies: bool,
    pressed: mpsc::Receiver<(Button, oneshot::Sender<Result<(), String>>)>,
    state: watch::Sender<Value>,
}

enum Worker {
    Running(Process),
    StartsAt(Instant),
}

impl<'a> Playground<'a> {
    /// Starts the replicas. The one with the index `liar` lies.
    pub(super) fn start(
        directory: &'a Directory,
        liar: Option<u32>,
    ) -> Result<(Self, Controls), Failure> {
        let (buttons, pressed) = mpsc::channel(1);
        let (state, shown) = watch::channel(Value::Null);
        let command = |index| {
            if liar == Some(index) {
                program::command(&[LIAR_COMMAND])
            } else {
                program::replica()
            }
        };
        let playground = Self {
            directory,
            replicas: Processes::start(&directory.path, 0..REPLICAS, command)?,
            liar,
            producer: None,
            workers: Vec::new(),
            worker_lies: false,
            pressed,
            state,
        };
        Ok((
            playground,
            Controls {
                pressed: buttons,
                state: shown,
            },
        ))
    }

    /// Waits until a quorum of replicas has accepted the client.
    pub(super) async fn wait_until_ready(&mut self, client: &Client) -> Result<(), Failure> {
        let quorum = client.cluster().configuration().size().quorum();
        Ok(self.replicas.wait_for(client, quorum).await?)
    }

    pub(super) fn start_demo(&mut self) -> Result<(), Failure> {
        if self.producer.is_none() {
            self.producer = Some(Producer::start(self.directory)?);
            self.workers = WORKERS.map(|_| Worker::StartsAt(Instant::now())).into();
        }
        Ok(())
    }

    /// Handles the buttons, replaces workers, and publishes the state for the page.
    pub(super) async fn run(&mut self) -> ! {
        loop {
            self.check_processes();
            let state = self.show();
            self.state
                .send_if_modified(|shown| std::mem::replace(shown, state.clone()) != state);
            if let Ok(Some((button, answer))) = timeout(INTERVAL, self.pressed.recv()).await {
                // This fails if the page was closed.
                let _ = answer.send(
                    self.on_button(button)
                        .await
                        .map_err(|failure| failure.message),
                );
            }
        }
    }

    pub(super) async fn stop_demo(&mut self) {
        self.workers.clear();
        if let Some(producer) = self.producer.take() {
            producer.stop().await;
        }
    }

    pub(super) async fn stop(&mut self) {
        let processes = (0..REPLICAS).filter_map(|index| self.replicas.remove(index));
        join_all(processes.map(async |mut process| process.stop(STOP_TIMEOUT).await)).await;
    }

    /// All replicas stop together, because each keeps the evidence against the others in memory.
    async fn repair(&mut self) -> Result<(), Failure> {
        self.stop().await;
        self.liar = None;
        for index in 0..REPLICAS {
            self.replicas.restart(index, program::replica())?;
        }
        Ok(())
    }

    async fn on_button(&mut self, button: Button) -> Result<(), Failure> {
        let refused = |why| Err(Failure::new(Exit::Refused, why));
        let (index, lies) = match button {
            Button::StartDemo => return self.start_demo(),
            Button::Repair => return self.repair().await,
            Button::KillWorker => {
                let Some(worker) = self
                    .workers
                    .iter_mut()
                    .find(|worker| matches!(worker, Worker::Running(_)))
                else {
                    return refused("No worker is running.");
                };
                *worker = Worker::StartsAt(Instant::now() + WORKER_PAUSE);
                return Ok(());
            }
            Button::WorkerLies(lies) => {
                let Some(worker) = self.workers.get_mut(LYING_WORKER) else {
                    return refused("Start the demo first.");
                };
                (*worker, self.worker_lies) = (Worker::StartsAt(Instant::now()), lies);
                return Ok(());
            }
            Button::Lie(_) if self.liar.is_some() => {
                return refused(
                    "Four replicas tolerate one liar. Make the other one honest first.",
                );
            }
            Button::Lie(index) => (index, Some(true)),
            Button::Start(index) => (index, Some(false)),
            Button::Stop(index) => (index, None),
        };
        if index >= REPLICAS {
            return refused("There is no such replica.");
        }
        if let Some(mut process) = self.replicas.remove(index) {
            process.stop(STOP_TIMEOUT).await;
        }
        self.liar.take_if(|liar| *liar == index);
        match lies {
            Some(true) => {
                self.replicas
                    .restart(index, program::command(&[LIAR_COMMAND]))?;
                self.liar = Some(index);
            }
            Some(false) => self.replicas.restart(index, program::replica())?,
            None => {}
        }
        Ok(())
    }

    fn check_processes(&mut self) {
        self.liar
            .take_if(|liar| !self.replicas.get(*liar).is_some_and(Process::is_alive));
        for (worker, name) in self.workers.iter_mut().zip(WORKERS) {
            let later = Worker::StartsAt(Instant::now() + WORKER_PAUSE);
            match worker {
                Worker::Running(process) => {
                    if !process.is_alive() {
                        *worker = later;
                    }
                }
                Worker::StartsAt(time) if *time <= Instant::now() => {
                    let arguments: &[_] = if self.worker_lies && name == WORKERS[LYING_WORKER] {
                        &[demo::WORKER_COMMAND, "--lie"]
                    } else {
                        &[demo::WORKER_COMMAND]
                    };
                    let started =
                        Process::start(program::command(arguments), &self.directory.settings(name));
                    *worker = started.map_or(later, Worker::Running);
                }
                Worker::StartsAt(_) => {}
            }
        }
    }

    fn show(&mut self) -> Value {
        let replica = |index| {
            let ended = self.replicas.get(index).map(Process::ended);
            let (runs, lies) = (ended == Some(None), self.liar == Some(index));
            json!({ "name": replica_name(index), "runs": runs, "lies": lies, "failure": ended.flatten() })
        };
        let worker = |(worker, name): (&Worker, _)| {
            let lies = self.worker_lies && name == WORKERS[LYING_WORKER];
            json!({ "name": name, "runs": matches!(worker, Worker::Running(_)), "lies": lies })
        };
        json!({
            "replicas": (0..REPLICAS).map(replica).collect::<Value>(),
            "workers": self.workers.iter().zip(WORKERS).map(worker).collect::<Value>(),
            "counter": self.producer.as_ref().map(Producer::counter).unwrap_or_default(),
        })
    }
}
