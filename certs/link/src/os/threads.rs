//! Runtimes that keep working when the host refuses further threads.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

const KEEP_ALIVE: Duration = Duration::from_secs(365 * 24 * 3600);

/// Builds a runtime that always has a thread for blocking work. If tokio cannot start a further thread,
/// it queues the work for the existing ones, but panics if there is none.
pub fn with_spare_thread(builder: &mut Builder) -> io::Result<Runtime> {
    let runtime = builder.thread_keep_alive(KEEP_ALIVE).build()?;
    drop(runtime.spawn_blocking(|| {}));
    Ok(runtime)
}

#[cfg(all(test, tokio_unstable))]
mod tests {
    #[test]
    fn runtime_starts_with_a_blocking_thread() {
        let runtime = super::with_spare_thread(&mut super::Builder::new_current_thread());
        assert_eq!(
            runtime.expect("a thread").metrics().num_blocking_threads(),
            1
        );
    }
}
