//! Workers that do not depend on each other.

use std::time::Instant;

use bts_client::Client;

use super::{Assignment, wrong};
use crate::error::BenchError;
use crate::tuples::{Tag, any_of, with_number};
use crate::worker::Worker;

/// No tuple has this number or a higher one.
const UNUSED_NUMBERS_FROM: u64 = 1 << 62;

pub(super) async fn out(mut worker: Worker, assignment: Assignment) -> Result<Worker, BenchError> {
    while !worker.clock.is_over() {
        let tuple = worker.new_tuple(Tag::Job, assignment.worker);
        let began = Instant::now();
        worker.out(tuple).await?;
        worker.count(began);
    }
    Ok(worker)
}

pub(super) async fn rdp_hit(
    mut worker: Worker,
    assignment: Assignment,
) -> Result<Worker, BenchError> {
    while !worker.clock.is_over() {
        let began = Instant::now();
        read_live(&worker, assignment.live).await?;
        worker.count(began);
    }
    Ok(worker)
}

/// Connects a new client for each read. The benchmark does not count the traffic of these clients.
pub(super) async fn connect(
    mut worker: Worker,
    assignment: Assignment,
) -> Result<Worker, BenchError> {
    while !worker.clock.is_over() {
        let began = Instant::now();
        let client = Client::connect(worker.config.clone()).await?;
        let new = Worker {
            space: client
                .space(worker.space.name())
                .map_err(BenchError::usage)?,
            ..worker.clone()
        };
        read_live(&new, assignment.live).await?;
        worker.count(began);
        // Closing the client is not measured.
        tokio::spawn(async move { client.close().await });
    }
    Ok(worker)
}

/// Reads one of the live tuples.
pub(super) async fn read_live(worker: &Worker, live: u64) -> Result<(), BenchError> {
    let template = with_number(Tag::Live, 0, rand::random_range(0..live));
    match worker.rdp(&template).await? {
        Some(_) => Ok(()),
        None => Err(wrong("a tuple that no worker takes was not found")),
    }
}

pub(super) async fn rdp_miss(mut worker: Worker) -> Result<Worker, BenchError> {
    while !worker.clock.is_over() {
        let template = with_number(
            Tag::Live,
            0,
            UNUSED_NUMBERS_FROM + rand::random_range(0..UNUSED_NUMBERS_FROM),
        );
        let began = Instant::now();
        if worker.rdp(&template).await?.is_some() {
            return Err(wrong("a tuple was found that no worker wrote"));
        }
        worker.count(began);
    }
    Ok(worker)
}

/// Takes jobs from the worker's queue. If the queue becomes empty, the measurement ends for all workers.
pub(super) async fn inp(mut worker: Worker, assignment: Assignment) -> Result<Worker, BenchError> {
    let template = any_of(Tag::Job, assignment.worker);
    while !worker.clock.is_over() {
        let began = Instant::now();
        match worker.inp(&template).await? {
            Some(_) => worker.count(began),
            None => worker.clock.stop(),
        }
    }
    Ok(worker)
}

pub(super) async fn swap(mut worker: Worker, assignment: Assignment) -> Result<Worker, BenchError> {
    let template = any_of(Tag::Count, assignment.worker);
    worker
        .out(worker.new_tuple(Tag::Count, assignment.worker))
        .await?;
    while !worker.clock.is_over() {
        let next = worker.new_tuple(Tag::Count, assignment.worker);
        let began = Instant::now();
        if !worker.swapp(&template, next).await? {
            return Err(wrong("a tuple that no other worker takes was not found"));
        }
        worker.count(began);
    }
    // The next load writes its own tuples.
    worker.inp(&template).await?;
    Ok(worker)
}

pub(super) async fn mixed(
    mut worker: Worker,
    assignment: Assignment,
) -> Result<Worker, BenchError> {
    let own = any_of(Tag::Mixed, assignment.worker);
    while !worker.clock.is_over() {
        let began = Instant::now();
        match rand::random_range(0..10) {
            0..5 => read_live(&worker, assignment.live).await?,
            5..7 => {
                worker
                    .out(worker.new_tuple(Tag::Mixed, assignment.worker))
                    .await?
            }
            7..9 => drop(worker.inp(&own).await?),
            _ => {
                let replacement = worker.new_tuple(Tag::Mixed, assignment.worker);
                worker.swapp(&own, replacement).await?;
            }
        }
        worker.count(began);
    }
    Ok(worker)
}
