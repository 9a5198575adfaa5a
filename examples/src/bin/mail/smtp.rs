//! Receives mail for local users over SMTP (RFC 5321). The crate `smtp-proto` parses the commands.

use bts_client::Space;
use bts_examples::Result;
use smtp_proto::Request;

use crate::connection::{Connection, LINE_MAX};
use crate::mailboxes::{self, MESSAGE_MAX};
use crate::users;

/// Maximum number of recipients of a message.
const RECIPIENTS_MAX: usize = 100;

enum State {
    /// The client has sent neither EHLO nor HELO.
    Connected,
    Ready,
    /// The client has sent MAIL, and the server has accepted these recipients.
    Mail(Vec<String>),
}

pub(crate) async fn session(connection: &mut Connection, space: &Space, domain: &str) -> Result {
    connection
        .send(format!("220 {domain} ESMTP on BTS"))
        .await?;
    let mut state = State::Connected;
    loop {
        let line = connection.read_command().await?;
        let request = match Request::parse(&mut line.iter()) {
            _ if line.len() > LINE_MAX => Err(line_too_long()),
            Ok(request) => Ok(request),
            Err(smtp_proto::Error::UnknownCommand) => Err("500 unknown command".into()),
            Err(error) => Err(format!("501 {error}")),
        };
        let reply = match (request, &mut state) {
            (Err(refusal), _) => refusal,
            (Ok(Request::Quit), _) => return connection.send("221 bye").await,
            (Ok(Request::Ehlo { .. }), _) => {
                state = State::Ready;
                format!("250-{domain}\r\n250-8BITMIME\r\n250 SIZE {MESSAGE_MAX}")
            }
            (Ok(Request::Helo { .. }), _) | (Ok(Request::Rset), State::Mail(_)) => {
                state = State::Ready;
                format!("250 {domain}")
            }
            (Ok(Request::Noop { .. } | Request::Rset), _) => "250 ok".into(),
            (Ok(Request::Mail { .. }), State::Connected) => "503 send EHLO first".into(),
            (Ok(Request::Mail { .. }), State::Mail(_)) => {
                "503 finish this message first, or send RSET".into()
            }
            (Ok(Request::Mail { from }), _) if from.size > MESSAGE_MAX => message_too_large(),
            (Ok(Request::Mail { .. }), _) => {
                state = State::Mail(Vec::new());
                "250 ok".into()
            }
            (Ok(Request::Rcpt { to }), State::Mail(recipients)) => {
                add_recipient(space, domain, recipients, &to.address).await?
            }
            (Ok(Request::Rcpt { .. }), _) => "503 send MAIL first".into(),
            (Ok(Request::Data), State::Mail(recipients)) if !recipients.is_empty() => {
                let reply = receive(connection, space, recipients).await?;
                state = State::Ready;
                reply
            }
            (Ok(Request::Data), _) => "503 send MAIL and a valid RCPT first".into(),
            (Ok(Request::Vrfy { .. }), _) => "252 use RCPT to check an address".into(),
            (Ok(other), _) => format!("502 {} is not supported", other.name()),
        };
        connection.send(reply).await?;
    }
}

/// Accepts or refuses a recipient, and returns the reply.
async fn add_recipient(
    space: &Space,
    domain: &str,
    recipients: &mut Vec<String>,
    address: &str,
) -> Result<String> {
    let (user, host) = address.rsplit_once('@').unwrap_or((address, domain));
    let user = user.to_ascii_lowercase();
    Ok(if recipients.len() >= RECIPIENTS_MAX {
        format!("452 a message can have at most {RECIPIENTS_MAX} recipients")
    } else if !host.eq_ignore_ascii_case(domain) {
        format!("550 relaying denied: this server accepts mail only for {domain}")
    } else if !users::exists(space, &user).await? {
        "550 no such user".into()
    } else {
        recipients.push(user);
        "250 ok".into()
    })
}

/// Reads and stores a message, and returns the reply. Also reads a refused message to its end, so
/// that its lines are never executed as commands.
async fn receive(
    connection: &mut Connection,
    space: &Space,
    recipients: &[String],
) -> Result<String> {
    connection.send("354 end with <CRLF>.<CRLF>").await?;
    let (mut message, mut refusal, mut follows_crlf) = (Vec::new(), None, true);
    loop {
        let line = connection.read_line().await?;
        if follows_crlf && line == b".\r\n" {
            break;
        }
        follows_crlf = line.ends_with(b"\r\n");
        // The client has doubled each dot at the start of a line.
        let line = line.strip_prefix(b".").unwrap_or(&line);
        if line.len() > LINE_MAX {
            refusal = Some(line_too_long());
        } else if !follows_crlf || line[..line.len() - 2].contains(&b'\r') {
            // POP3 clients would disagree about where such a message ends.
            refusal = Some("554 CR and LF may occur only together, as CRLF".into());
        } else if message.len() + line.len() > MESSAGE_MAX {
            refusal = Some(message_too_large());
        } else {
            message.extend(line);
        }
    }
    if let Some(refusal) = refusal {
        return Ok(refusal);
    }
    let id = mailboxes::deliver(space, recipients, &message).await?;
    Ok(format!("250 stored as {id}"))
}

fn line_too_long() -> String {
    format!("500 a line can have at most {LINE_MAX} bytes")
}

fn message_too_large() -> String {
    format!("552 a message can have at most {MESSAGE_MAX} bytes")
}
