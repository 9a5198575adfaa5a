//! Errors of links, with reasons for operators.

use std::io;

use bts_core::ids::PublicKey;
use quinn::{ConnectError, ConnectionError, VarInt};

use crate::escape::printable;
use crate::identity::CertificateError;
use crate::identity::authority::ChainError;
use crate::transport::frame::FrameError;
use crate::transport::greeting::Versions;
use crate::transport::tls::TlsError;

/// The code with which BTS closes connections. The reason is sent as text.
pub(crate) const CLOSE_CODE: VarInt = VarInt::from_u32(1);
/// TLS alerts are transport errors from this number on (RFC 9001, section 4.8).
const ALERT_BASE: u64 = 0x100;
/// QUIC's "the server refuses to accept a new connection" (RFC 9000, section 20.1).
const CONNECTION_REFUSED: u64 = 0x2;
/// The TLS alerts `protocol_version` and `no_application_protocol` (RFC 8446, section 6.2).
const VERSION_ALERTS: [u8; 2] = [70, 120];

/// Why a link could not be opened, or has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    #[error("cannot use the socket: {0}")]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No route leads to the replica. The text gives the reason for each.
    #[error("{0}")]
    Unreachable(String),
    #[error("cannot connect: {0}")]
    Dial(#[from] ConnectError),
    #[error("no answer")]
    TimedOut,
    /// The peer does not know the connection, most likely because it restarted.
    #[error("the peer no longer knows the connection; it may have restarted")]
    Reset,
    #[error("the peer accepts no connections at the moment")]
    Busy,
    #[error("the TLS handshake failed: {0}")]
    Handshake(String),
    #[error("the peer's certificate was refused: {0}")]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error("the public key {0:.8} of the server differs from the cluster file: check the address")]
    OtherKey(PublicKey),
    #[error(
        "the cluster does not list the public key {0:.8}: an operator can add the key with `bts cluster change --add`. If the key was added, \
         the replica needs the current cluster file"
    )]
    NotListed(PublicKey),
    #[error(
        "the invitation is mistyped, or is for another cluster, or the replicas have changed: ask for a new invitation"
    )]
    NotInvited,
    #[error("the peer does not speak the protocol of BTS")]
    Greeting,
    /// The two sides have no version of the protocol in common.
    #[error(
        "the replica speaks {listener} of the protocol, and the program that connects {dialer}: upgrade the older one"
    )]
    Versions {
        listener: Versions,
        dialer: Versions,
    },
    #[error("the peer sent an invalid frame: {0}")]
    Frame(#[from] FrameError),
    #[error("the peer closed the connection: {0}")]
    ClosedByPeer(String),
    #[error("this side closed the connection: {0}")]
    Closed(String),
    #[error("the connection failed: {0}")]
    Transport(String),
}

impl LinkError {
    /// Converts the error of a connection. `own_reason` is the close reason, if this side closed
    /// the connection.
    pub(crate) fn of(error: ConnectionError, own_reason: Option<&str>) -> Self {
        match error {
            ConnectionError::TimedOut => Self::TimedOut,
            ConnectionError::Reset => Self::Reset,
            ConnectionError::LocallyClosed => {
                Self::Closed(own_reason.unwrap_or("it was dropped").into())
            }
            ConnectionError::ApplicationClosed(close) => {
                Self::ClosedByPeer(printable(&close.reason))
            }
            ConnectionError::ConnectionClosed(close) => {
                match (u64::from(close.error_code), alert(close.error_code.into())) {
                    (_, Some(alert)) if VERSION_ALERTS.contains(&alert) => Self::Greeting,
                    (_, Some(alert)) => Self::Handshake(format!("the peer sent alert {alert}")),
                    (CONNECTION_REFUSED, None) => Self::Busy,
                    (code, None) => Self::Transport(format!(
                        "the peer reports error {code:#x} {}",
                        printable(&close.reason)
                    )),
                }
            }
            ConnectionError::TransportError(error) if alert(error.code.into()).is_some() => {
                Self::Handshake(printable(error.reason.as_bytes()))
            }
            ConnectionError::VersionMismatch => Self::Greeting,
            other @ (ConnectionError::TransportError(_) | ConnectionError::CidsExhausted) => {
                Self::Transport(other.to_string())
            }
        }
    }
}

fn alert(code: u64) -> Option<u8> {
    code.checked_sub(ALERT_BASE)
        .and_then(|alert| u8::try_from(alert).ok())
}
