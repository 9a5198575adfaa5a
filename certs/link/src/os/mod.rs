//! Access to the operating system, for all packages: durable writes, private directories, the
//! directories of the user, and the memory of this process.

pub mod budget;
pub mod durable;
pub mod huge_pages;
pub mod memory;
pub mod private;
pub mod threads;
pub mod xdg;
