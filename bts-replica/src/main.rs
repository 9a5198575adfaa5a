//! `bts-replica`: runs one replica of a cluster. See [`bts_replica::command`].

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Messages need many small allocations, which are cheaper with mimalloc.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    bts_link::os::huge_pages::avoid();
    bts_replica::command::main("bts-replica", std::env::args_os())
}
