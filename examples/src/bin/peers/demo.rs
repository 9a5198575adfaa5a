//! The demo: runs the roles as processes, interrupts and kills them, and checks the files of the
//! receivers.

use std::path::Path;
use std::{env, fs};

use bts_examples::workers::Worker;
use bts_examples::{Lab, Result, Target};
use tokio::signal::ctrl_c;

use crate::open_cluster;

/// The default number of messages of each sender.
pub(crate) const MESSAGES: u32 = 20;
const SENDERS: [&str; 3] = ["a", "b", "c"];
const RECEIVERS: [&str; 3] = ["r1", "r2", "r3"];

struct Demo<'a> {
    lab: Lab,
    directory: &'a Path,
}

pub(crate) async fn run(target: &Target, messages: u32) -> Result {
    let temporary = tempfile::tempdir()?;
    let directory = temporary.path();
    let lab = target.open(|| open_cluster(directory))?;
    lab.client().await?.close().await; // Reports wrong settings once, and not in each process.
    let mut demo = Demo { lab, directory };
    let parts = async {
        demo.echo().await?;
        demo.peers().await?;
        demo.multicast(messages).await?;
        verify(directory, messages)
    };
    tokio::select! {
        done = parts => done,
        _ = ctrl_c() => Err("interrupted".into()),
    }
}

impl Demo<'_> {
    fn start(&self, arguments: &str) -> Result<Worker> {
        Worker::start_program(
            &env::current_exe()?,
            self.directory,
            &self.lab.settings,
            arguments,
        )
    }

    async fn echo(&self) -> Result {
        println!("== echo");
        let (_server, mut ask) = (self.start("echo")?, self.start("ask hello")?);
        show("ask", &mut ask, "reply \"hello\"").await?;
        ask.finish().await.map(drop)
    }

    async fn peers(&mut self) -> Result {
        println!("== peers");
        let (mut ann, mut bob) = (self.start("peer ann")?, self.start("peer bob")?);
        show("ann", &mut ann, "bob acknowledged").await?;
        println!("-- kill bob");
        bob.kill().await?;
        show("ann", &mut ann, "bob is away").await?;
        println!("-- restart bob");
        let mut bob = self.start("peer bob")?;
        show("ann", &mut ann, "bob is back").await?;
        show("bob", &mut bob, "ann acknowledged").await?;
        if let Some(cluster) = self.lab.embedded.take() {
            println!("-- restart all replicas");
            drop(cluster);
            self.lab.embedded = Some(open_cluster(self.directory)?);
            println!("-- start eve");
            let mut eve = self.start("peer eve")?;
            show("eve", &mut eve, "ann acknowledged").await?;
            show("ann", &mut ann, "eve acknowledged").await?;
        }
        println!("-- Ctrl-C for ann");
        for line in ann.interrupt().await? {
            if line.starts_with("report") {
                println!("ann: {line}");
            }
        }
        bob.interrupt().await.map(drop)
    }

    async fn multicast(&self, messages: u32) -> Result {
        println!("== multicast");
        // A log cannot be cleared, so each run needs its own group.
        let group = format!("--group demo-{:x}", rand::random::<u64>());
        let count = SENDERS.len() as u64 * u64::from(messages);
        let receive = |name| self.start(&format!("receive {name} --count {count} {group}"));
        let send = |name, receivers| {
            self.start(&format!(
                "send {name} --receivers {receivers} --messages {messages} {group}"
            ))
        };
        println!("-- senders a and b wait for 2 receivers, and c waits for 3");
        let senders = [send("a", 2)?, send("b", 2)?, send("c", 3)?];
        let (mut r1, mut r2) = (receive("r1")?, receive("r2")?);
        let middle = messages.min(20) / 2;
        show("r1", &mut r1, &format!("{middle} \"")).await?;
        println!("-- kill r1");
        r1.kill().await?;
        show("r2", &mut r2, &format!("{middle} \"")).await?;
        println!("-- Ctrl-C for r2");
        r2.interrupt().await?;
        if fs::read_to_string(self.directory.join("r2.txt"))?.contains("c-1") {
            return Err("sender c did not wait for the third receiver".into());
        }
        println!("-- r1 and r2 return, and r3 joins");
        let mut receivers = [receive("r1")?, receive("r2")?, receive("r3")?];
        for (name, receiver) in RECEIVERS.iter().zip(&mut receivers) {
            show(name, receiver, "starting at").await?;
        }
        for process in senders.into_iter().chain(receivers) {
            process.finish().await?;
        }
        Ok(())
    }
}

/// Waits for a line that contains this text, and prints the line.
async fn show(name: &str, process: &mut Worker, text: &str) -> Result {
    println!("{name}: {}", process.wait_for(text).await?);
    Ok(())
}

/// Verifies that all files are equal, and have each message once, in the order of its sender.
fn verify(directory: &Path, messages: u32) -> Result {
    let read = |name| fs::read_to_string(directory.join(format!("{name}.txt")));
    let first = read(RECEIVERS[0])?;
    for name in RECEIVERS {
        let file = read(name)?;
        for sender in SENDERS {
            let texts = file.lines().filter_map(|line| line.split('"').nth(1));
            let found = texts.filter(|text| text.starts_with(sender));
            if !found.eq((1..=messages).map(|number| format!("{sender}-{number}"))) {
                return Err(
                    format!("{name} lost, repeated or reordered a message of {sender}").into(),
                );
            }
        }
        if file != first {
            return Err(format!("the files of {name} and {} differ", RECEIVERS[0]).into());
        }
    }
    let count = first.lines().count();
    println!(
        "verified: all 3 receivers have all {count} messages, once each and in the same order"
    );
    Ok(())
}
