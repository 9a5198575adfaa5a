//! Turns transparent huge pages off for this process, but not for the programs that it starts.
//!
//! With huge pages, each thread that reads a block of a file would add megabytes. Linux has only a
//! setting for the whole process, which children inherit.

use std::sync::{Mutex, PoisonError};

/// Whether [`avoid`] has changed the setting that this process inherited.
static IS_CHANGED: Mutex<bool> = Mutex::new(false);

/// Turns huge pages off.
pub fn avoid() {
    *IS_CHANGED.lock().unwrap_or_else(PoisonError::into_inner) |= set_disabled(true);
}

/// Starts a program with the setting that this process inherited.
pub fn as_inherited<T>(spawn: impl FnOnce() -> T) -> T {
    let is_changed = IS_CHANGED.lock().unwrap_or_else(PoisonError::into_inner);
    let is_restored = *is_changed && set_disabled(false);
    let spawned = spawn();
    if is_restored {
        set_disabled(true);
    }
    spawned
}

/// Returns whether the setting has changed.
#[cfg(target_os = "linux")]
fn set_disabled(is_disabled: bool) -> bool {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
    transparent_huge_pages_are_disabled() == Ok(!is_disabled)
        && disable_transparent_huge_pages(is_disabled).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn set_disabled(_is_disabled: bool) -> bool {
    false
}
