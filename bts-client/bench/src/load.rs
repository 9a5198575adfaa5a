//! The loads (concurrency levels) that `bts bench` measures.

use std::str::FromStr;

/// Maximum number of clients in a load. By default, a replica accepts this many sessions for each
/// client key.
const CLIENTS_MAX: usize = 256;
/// Maximum number of concurrent operations of a client.
const IN_FLIGHT_MAX: usize = 8192;

/// A concurrency level: a number of clients, each with a number of operations in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    /// Number of concurrent operations of each client.
    pub(crate) in_flight: usize,
}

impl Load {
    /// Returns the number of concurrent operations of all clients.
    pub(crate) fn workers(self) -> usize {
        self.clients * self.in_flight
    }
}

impl FromStr for Load {
    type Err = String;

    /// Parses `N` or `NxM`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (clients, in_flight) = text.split_once('x').unwrap_or((text, "1"));
        let number = |text: &str, most: usize| {
            let number = text.parse().ok();
            number.filter(|number| (1..=most).contains(number))
        };
        let clients = number(clients, CLIENTS_MAX).ok_or_else(|| {
            format!(
                "expected 1 to {CLIENTS_MAX} clients, such as `4`, or `4x8` for 8 operations each"
            )
        })?;
        let in_flight = number(in_flight, IN_FLIGHT_MAX)
            .ok_or_else(|| format!("expected 1 to {IN_FLIGHT_MAX} operations of each client"))?;
        Ok(Self { clients, in_flight })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_parses_clients_and_concurrency() {
        let of = |clients, in_flight| Ok(Load { clients, in_flight });
        assert_eq!(Load::from_str("4"), of(4, 1));
        assert_eq!(Load::from_str("32x8"), of(32, 8));
        for wrong in ["", "0", "x8", "4x", "4x0", "257", "4x8193", "-1", "4x8x2"] {
            assert!(Load::from_str(wrong).is_err(), "{wrong}");
        }
    }
}
