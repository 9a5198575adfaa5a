//! The memory budget for large values. The kernel kills a process that exceeds its limit, so each
//! reader first reserves memory for its value and for the next copy. A reservation is granted if
//! all reservations fit beside the resident memory.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::memory::{anonymous_memory, process_limit};

/// Smaller values need no reservation.
const SMALL_BYTES: usize = 64 << 10;
/// The budget is checked whenever the sum of all reservations passes a multiple of this size.
const STEP_BYTES: usize = 8 << 20;
/// The memory that must remain for everything else, such as the buffers of a transfer. It is at most
/// a quarter of the limit.
const SPARE_BYTES: usize = 64 << 20;
/// The longest wait for other values to free their reservations, and the pause between two checks.
const WAIT_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

/// The sum of all reservations.
static RESERVED: AtomicUsize = AtomicUsize::new(0);

/// The memory that a value will need, but that is not resident yet. Dropping it ends the reservation.
#[derive(Debug, Default)]
pub struct Reservation {
    bytes: usize,
    /// The part of `bytes` for the rest of a value whose size is known.
    expected: usize,
}

/// Fails unless this process can allocate this many further copies of a value.
pub fn check_room(bytes: usize, copies: usize) -> io::Result<()> {
    Reservation::default().grow(bytes.saturating_mul(copies), bytes)
}

impl Reservation {
    /// Reserves memory for a value of a known size, and for one copy. Waits while only other
    /// reservations are in the way.
    pub async fn wait_for(size: u64, timeout: Option<Duration>) -> io::Result<Self> {
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let deadline = Instant::now() + timeout.unwrap_or(WAIT_MAX).min(WAIT_MAX);
        let mut reservation = Self::default();
        while let Err(error) = reservation.grow(size.saturating_mul(2), size) {
            if error.kind() != ErrorKind::ResourceBusy || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
        reservation.expected = size.min(reservation.bytes);
        Ok(reservation)
    }

    /// Reserves capacity in a buffer. Fails if a copy of the longer buffer would exceed the budget.
    pub fn extend(&mut self, buffer: &mut Vec<u8>, additional: usize) -> io::Result<()> {
        let size = buffer.len().saturating_add(additional);
        let capacity = buffer.try_reserve(additional.max(self.expected));
        capacity.map_err(|_| refusal(ErrorKind::OutOfMemory, size))?;
        self.grow(additional.saturating_sub(self.expected), size)?;
        self.note_arrived(additional);
        Ok(())
    }

    /// Notes that this many of the expected bytes are now resident.
    pub fn note_arrived(&mut self, bytes: usize) {
        let bytes = bytes.min(self.expected);
        self.expected -= bytes;
        self.shrink(bytes);
    }

    /// Notes that the value is about to be copied. A part of the reservation stays, so that many
    /// small values cause checks too.
    pub fn note_copied(&mut self) {
        self.note_arrived(self.expected);
        self.shrink(self.bytes.saturating_sub(STEP_BYTES));
    }

    fn grow(&mut self, bytes: usize, size: usize) -> io::Result<()> {
        if size < SMALL_BYTES {
            return Ok(());
        }
        let own = self.bytes.saturating_add(bytes);
        let grant = |before: usize| {
            let all = before.checked_add(bytes)?;
            let is_unchecked = all / STEP_BYTES == before / STEP_BYTES;
            (is_unchecked || (fits(all) && can_allocate(own))).then_some(all)
        };
        match RESERVED.try_update(Ordering::Relaxed, Ordering::Relaxed, grant) {
            Ok(_) => self.bytes = own,
            // The other values will also free their resident parts, which are no larger than their
            // reservations.
            Err(before) if before > self.bytes && fits(own.saturating_sub(before - self.bytes)) => {
                return Err(refusal(ErrorKind::ResourceBusy, size));
            }
            Err(_) => return Err(refusal(ErrorKind::OutOfMemory, size)),
        }
        Ok(())
    }

    fn shrink(&mut self, bytes: usize) {
        self.bytes -= bytes;
        RESERVED.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}

fn fits(bytes: usize) -> bool {
    process_limit().is_none_or(|limit| {
        let used = anonymous_memory().unwrap_or(0) + (SPARE_BYTES as u64).min(limit / 4);
        bytes as u64 <= limit.saturating_sub(used)
    })
}

/// Only an allocation shows whether the address space suffices. It touches no page.
fn can_allocate(bytes: usize) -> bool {
    let mut probe = Vec::<u8>::new();
    let reserved = probe.try_reserve_exact(bytes.saturating_add(SPARE_BYTES));
    std::hint::black_box(&probe);
    reserved.is_ok()
}

fn refusal(kind: ErrorKind, size: usize) -> io::Error {
    let why = format!(
        "this process lacks the memory for a value of {:.1} MiB or more: raise its memory limit, handle fewer values at once, or stream the value",
        size as f64 / f64::from(1 << 20)
    );
    io::Error::new(kind, why)
}
