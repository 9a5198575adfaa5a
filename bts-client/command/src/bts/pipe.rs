//! Watches the reader of stdout, if stdout is a pipe on Linux. A successful write only puts a line into the buffer of the pipe. The
//! line is lost if the reader ends first. No event reports an empty buffer, so these functions poll.

use std::time::{Duration, Instant};

use tokio::time::sleep;

/// Time between two checks. `drain` uses `SHORT_PAUSE` until one `LONG_PAUSE` has passed, and then `LONG_PAUSE`. `closed` uses
/// `IDLE_PAUSE`.
const SHORT_PAUSE: Duration = Duration::from_micros(20);
const LONG_PAUSE: Duration = Duration::from_millis(5);
const IDLE_PAUSE: Duration = Duration::from_millis(100);

/// Waits until the reader has closed the pipe. Without a pipe, never returns.
pub(crate) async fn closed() {
    while !inspect().is_some_and(|pipe| pipe.is_closed) {
        sleep(IDLE_PAUSE).await;
    }
}

/// Waits until the reader has read all output. Returns false if the reader closes the pipe first. Without a pipe, returns true.
pub(crate) async fn drain() -> bool {
    let began = Instant::now();
    while let Some(pipe) = inspect().filter(|pipe| pipe.has_unread) {
        if pipe.is_closed {
            return false;
        }
        // The timers of tokio take at least 1 ms, which would limit the output to 1,000 lines per second.
        match began.elapsed() < LONG_PAUSE {
            true => std::thread::sleep(SHORT_PAUSE),
            false => sleep(LONG_PAUSE).await,
        }
    }
    true
}

struct Pipe {
    is_closed: bool,
    has_unread: bool,
}

/// Returns the state of stdout, or `None` if stdout is not a pipe.
#[cfg(target_os = "linux")]
fn inspect() -> Option<Pipe> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::fs::{FileType, fstat};
    use rustix::io::{ioctl_fionread, retry_on_intr};

    let stdout = std::io::stdout();
    if FileType::from_raw_mode(fstat(&stdout).ok()?.st_mode) != FileType::Fifo {
        return None;
    }
    // Checks for a closed pipe first. Otherwise a line would count as unread if the reader reads it and exits between the calls.
    let mut polled = [PollFd::new(&stdout, PollFlags::ERR)];
    let events = retry_on_intr(|| poll(&mut polled, Some(&Timespec::default())));
    Some(Pipe {
        is_closed: events.ok()? > 0,
        has_unread: ioctl_fionread(&stdout).ok()? > 0,
    })
}

#[cfg(not(target_os = "linux"))]
fn inspect() -> Option<Pipe> {
    None
}
