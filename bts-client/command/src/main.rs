//! The `bts` binary. `args/mod.rs` defines the subcommands.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Messages cost many small allocations, which are cheaper with mimalloc.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    bts_link::os::huge_pages::avoid();
    bts_command::main(std::env::args_os().collect(), &[])
}
