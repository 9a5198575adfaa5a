//! The checks that need no network, disk or clock. They are one program, so that they keep all
//! cores busy.

mod accidents;
mod cost;
mod directed;
mod files;
mod fuzz;
mod library;
mod memory;
mod model;
mod sim;
