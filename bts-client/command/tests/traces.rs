//! Traces of real processes, received by a small OTLP collector. `.ci/traces` runs this test with
//! the feature `otel`.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use bts_certs::deployment::settings_path;
use bts_cluster::{Processes, create_files};
use tempfile::TempDir;

#[test]
fn traces_join_the_client_and_a_quorum_of_replicas() {
    let mut rig = Rig::start("parentbased_always_on");
    rig.client(&["out", r#"("secret", 1)"#]);
    let out = rig.trace("out", "out");
    assert_eq!(
        (out.service.as_str(), out.instance.as_str()),
        ("bts-client", "alice")
    );
    rig.client(&["in", r#"("secret", int)"#]);
    let (operation, take) = (rig.trace("in", "read"), rig.trace("take", "take"));
    assert!(operation.links.contains(&take.trace), "{operation:?}");
    assert_eq!(take.links, std::slice::from_ref(&operation.trace));
    assert_ne!(out.trace, operation.trace);
}

#[test]
fn traces_are_sampled_as_a_whole() {
    let mut rig = Rig::start("parentbased_traceidratio");
    for _ in 0..40 {
        rig.client(&["out", "(1)"]);
    }
    // A client exports its spans before it exits, and the collector passes them on before it
    // answers.
    rig.spans.extend(rig.received.try_iter());
    let roots = rig.spans.iter().filter(|span| span.parent.is_empty());
    let roots: Vec<Span> = roots.cloned().collect();
    let outs = || roots.iter().filter(|root| root.name == "out");
    assert!((1..40).contains(&outs().count()), "{}", outs().count());
    rig.wait(|spans| {
        outs()
            .all(|out| has_quorum(spans, out, "out"))
            .then_some(())
    });
    let has_root = |span: &Span| roots.iter().any(|root| root.trace == span.trace);
    assert!(rig.spans.iter().all(has_root), "{:?}", rig.spans);
}

#[test]
fn traces_that_nobody_accepts_do_not_stop_the_cluster() {
    // This collector never reads.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let rig = Rig::with(&silent, "always_on", mpsc::channel().1);
    rig.client(&["out", "(1)"]);
    rig.client(&["in", "(1)"]);
}

#[derive(Clone, Debug)]
struct Span {
    service: String,
    instance: String,
    name: String,
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
    /// The linked traces.
    links: Vec<Vec<u8>>,
}

/// Four replicas, and the spans that the collector has received.
struct Rig {
    replicas: Option<Processes>,
    dir: TempDir,
    endpoint: String,
    sampler: &'static str,
    received: Receiver<Span>,
    spans: Vec<Span>,
}

impl Rig {
    fn start(sampler: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (sender, received) = mpsc::channel();
        let rig = Self::with(&listener, sampler, received);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let sender = sender.clone();
                thread::spawn(move || collect(&stream, &sender));
            }
        });
        rig
    }

    fn with(collector: &TcpListener, sampler: &'static str, received: Receiver<Span>) -> Self {
        let mut rig = Self {
            dir: create_files(&bts_cluster::in_memory(4, &["alice"]).expect("free ports"))
                .expect("a deployment"),
            endpoint: format!("http://{}", collector.local_addr().expect("an address")),
            sampler,
            replicas: None,
            received,
            spans: Vec::new(),
        };
        let replicas = Processes::start(rig.dir.path(), 0..4, |_| rig.command(&["replica"]));
        rig.replicas = Some(replicas.expect("they start"));
        rig
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bts"));
        command.args(args).env_clear();
        command.env("BTS_CONFIG", settings_path(self.dir.path(), "alice"));
        command.env("OTEL_EXPORTER_OTLP_ENDPOINT", &self.endpoint);
        command.env("OTEL_TRACES_SAMPLER", self.sampler);
        command.env("OTEL_TRACES_SAMPLER_ARG", "0.5");
        command.env("OTEL_BSP_SCHEDULE_DELAY", "100");
        command
    }

    fn client(&self, args: &[&str]) {
        let ended = self.command(args).output().expect("it runs");
        assert!(ended.status.success(), "{ended:?}");
    }

    /// Waits for a span of the client with children from three replicas, and returns it.
    fn trace(&mut self, root: &str, child: &str) -> Span {
        self.wait(|spans| {
            let mut roots = spans
                .iter()
                .filter(|span| span.name == root && span.parent.is_empty());
            roots.find(|root| has_quorum(spans, root, child)).cloned()
        })
    }

    fn wait<T>(&mut self, find: impl Fn(&[Span]) -> Option<T>) -> T {
        loop {
            if let Some(found) = find(&self.spans) {
                return found;
            }
            match self.received.recv_timeout(Duration::from_secs(30)) {
                Ok(span) => self.spans.push(span),
                Err(_) => panic!("spans are missing: {:?}", self.spans),
            }
        }
    }
}

fn has_quorum(spans: &[Span], root: &Span, name: &str) -> bool {
    let children = spans
        .iter()
        .filter(|span| span.trace == root.trace && span.parent == root.id);
    let children = children.filter(|span| span.name == name && span.service == "bts-replica");
    let replicas: BTreeSet<_> = children.map(|span| &span.instance).collect();
    replicas.len() >= 3
}

/// Serves one connection of an exporter.
fn collect(mut stream: &TcpStream, sender: &Sender<Span>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head.first()?, "POST /v1/traces HTTP/1.1");
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length?.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        assert!(!String::from_utf8_lossy(&body).contains("secret"));
        for span in fields(&body, 1).into_iter().flat_map(spans_of) {
            sender.send(span).ok()?;
        }
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            .ok()?;
    }
}

/// Decodes `ResourceSpans`. The numbers of the fields are those of OTLP's `trace.proto`.
fn spans_of(message: &[u8]) -> Vec<Span> {
    let field = |message: &[u8], number| fields(message, number).concat();
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    let resource = field(message, 1);
    let attribute = |key: &str| {
        let found = fields(&resource, 1)
            .into_iter()
            .find(|attribute| field(attribute, 1) == key.as_bytes());
        text(field(&field(found.expect("an attribute"), 2), 1))
    };
    let spans = fields(message, 2)
        .into_iter()
        .flat_map(|scope| fields(scope, 2));
    let span = |span: &[u8]| Span {
        service: attribute("service.name"),
        instance: attribute("service.instance.id"),
        name: text(field(span, 5)),
        trace: field(span, 1),
        id: field(span, 2),
        parent: field(span, 4),
        links: fields(span, 13).iter().map(|link| field(link, 1)).collect(),
    };
    spans.map(span).collect()
}

/// Returns the values of a field in a message of Protocol Buffers.
fn fields(mut message: &[u8], number: usize) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message);
        let length = match tag & 7 {
            0 => 1 + message.iter().take_while(|byte| **byte >= 0x80).count(),
            1 => 8,
            2 => varint(&mut message),
            _ => 4,
        };
        let value = message.split_off(..length).expect("a whole field");
        found.extend((tag >> 3 == number).then_some(value));
    }
    found
}

fn varint(bytes: &mut &[u8]) -> usize {
    match *bytes.split_off_first().expect("a whole number") {
        last @ ..0x80 => last.into(),
        byte => usize::from(byte & 0x7f) | varint(bytes) << 7,
    }
}
