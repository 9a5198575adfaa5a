//! Lets users fetch and delete their mail over POP3: the required commands of RFC 1939, and USER,
//! PASS, UIDL and CAPA.

use bts_client::Space;
use bts_examples::Result;

use crate::connection::{Connection, LINE_MAX};
use crate::mailboxes::{Mailbox, Message};
use crate::users;

const CAPABILITIES: &str = "+OK\r\nUSER\r\nUIDL\r\nRESP-CODES\r\n.";

pub(crate) async fn session(connection: &mut Connection, space: &Space) -> Result {
    connection.send("+OK POP3 on BTS").await?;
    let Some(mut mailbox) = log_in(connection, space).await? else {
        return Ok(());
    };
    connection.send("+OK logged in").await?;
    loop {
        let (command, argument) = read_command(connection).await?;
        if !mailbox.lock.is_held() {
            return Err("the lock of the mailbox has expired".into());
        }
        // Only QUIT deletes messages. If the session ends in another way, all of them stay.
        if command == "QUIT" {
            mailbox.close().await?;
            return connection.send("+OK bye").await;
        }
        connection
            .send(answer(&mut mailbox, &command, argument.trim()).await?)
            .await?;
    }
}

/// Returns the locked mailbox of the user, or `None` if the client quits or the login fails.
async fn log_in(connection: &mut Connection, space: &Space) -> Result<Option<Mailbox>> {
    let mut user = None;
    let last_reply = loop {
        let (command, argument) = read_command(connection).await?;
        match (command.as_str(), &user) {
            ("CAPA", _) => connection.send(CAPABILITIES).await?,
            ("USER", _) => {
                user = Some(argument.to_ascii_lowercase());
                connection.send("+OK send PASS").await?;
            }
            ("PASS", Some(user)) => {
                if !users::verify(space, user, argument).await? {
                    break "-ERR wrong user or password";
                }
                match Mailbox::open(space, user).await? {
                    None => break "-ERR [IN-USE] another session has locked the mailbox",
                    mailbox => return Ok(mailbox),
                }
            }
            ("QUIT", _) => break "+OK bye",
            _ => connection.send("-ERR send USER and PASS first").await?,
        }
    };
    connection.send(last_reply).await?;
    Ok(None)
}

/// Returns the next command in upper case, and the rest of its line.
async fn read_command(connection: &mut Connection) -> Result<(String, String)> {
    loop {
        let line = connection.read_command().await?;
        if line.len() <= LINE_MAX {
            let line = String::from_utf8_lossy(&line);
            let line = line.trim_end_matches(['\r', '\n']);
            let (command, argument) = line.split_once(' ').unwrap_or((line, ""));
            return Ok((command.to_ascii_uppercase(), argument.to_owned()));
        }
        connection
            .send(format!("-ERR a line can have at most {LINE_MAX} bytes"))
            .await?;
    }
}

/// Executes a command of a user who has logged in, and returns the reply.
async fn answer(mailbox: &mut Mailbox, command: &str, argument: &str) -> Result<Vec<u8>> {
    let numbered = (1..).zip(&mailbox.messages);
    let visible = numbered.filter(|(_, message)| !message.is_deleted);
    let wanted = argument.parse::<usize>().ok();
    let selected = visible.clone().find(|(number, _)| Some(*number) == wanted);
    let describe = |(number, message): (usize, &Message)| match command {
        "LIST" => format!("{number} {}", message.size),
        _ => format!("{number} {}", message.id),
    };
    let reply = match (command, selected) {
        ("CAPA", _) => CAPABILITIES.into(),
        ("NOOP", _) => "+OK".into(),
        ("STAT", _) => {
            let bytes: u64 = visible.clone().map(|(_, message)| message.size).sum();
            format!("+OK {} {bytes}", visible.count())
        }
        ("LIST" | "UIDL", Some(selected)) => format!("+OK {}", describe(selected)),
        ("LIST" | "UIDL", None) if argument.is_empty() => {
            let lines: String = visible.map(|entry| describe(entry) + "\r\n").collect();
            format!("+OK\r\n{lines}.")
        }
        ("RETR", Some((_, message))) => match mailbox.read(&message.id).await? {
            Some(bytes) => return Ok(multi_line_reply(&bytes)),
            None => "-ERR somebody else has deleted the message".into(),
        },
        ("DELE", Some((number, _))) => {
            mailbox.messages[number - 1].is_deleted = true;
            "+OK QUIT will delete it".into()
        }
        ("LIST" | "UIDL" | "RETR" | "DELE", None) => "-ERR no such message".into(),
        ("RSET", _) => {
            for message in &mut mailbox.messages {
                message.is_deleted = false;
            }
            "+OK".into()
        }
        _ => "-ERR unknown command".to_owned(),
    };
    Ok(reply.into())
}

/// Returns the reply that contains a message. A single dot ends the reply, so each dot at the start
/// of a line is doubled.
fn multi_line_reply(message: &[u8]) -> Vec<u8> {
    let mut reply = b"+OK\r\n".to_vec();
    for line in message.split_inclusive(|byte| *byte == b'\n') {
        if line.starts_with(b".") {
            reply.push(b'.');
        }
        reply.extend(line);
    }
    reply.push(b'.');
    reply
}
