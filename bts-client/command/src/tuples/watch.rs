//! `bts watch`: prints the tuples that clients write and take.

use bts_client::{Authored, Client, Event, Mode, Query, Space, WatchOptions};

use super::args::Watch;
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub(crate) async fn run<M: Mode>(
    client: &Client,
    space: &Space<M>,
    watch: &Watch,
    output: &Output,
) -> Result<Exit, Failure> {
    let options = WatchOptions::default()
        .existing(watch.existing)
        .taken(watch.taken);
    let events = space
        .watch_with(watch.template.clone().with_author(), options)
        .await?;
    let line = |event| {
        let (kind, Authored { author, value }) = match event {
            Event::Written(tuple) => ("written", tuple),
            Event::Taken(tuple) => ("taken", tuple),
            Event::Missed if output.json => return r#"{"event":"missed"}"#.into(),
            Event::Missed => {
                return "missed: some events may be missing".into();
            }
        };
        let tuple = output.show(&value);
        let line = if output.json {
            format!(r#"{{"event":"{kind}","tuple":{tuple}}}"#)
        } else {
            format!("{kind} {tuple}")
        };
        watch.authors.add(client, output, line, author)
    };
    output.stream(events, line).await
}
