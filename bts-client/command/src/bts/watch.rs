//! `bts watch`: prints the tuples that clients write and take.

use bts_client::{Event, Space, WatchOptions};

use crate::args::Watch;
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub(crate) async fn run(space: &Space, watch: &Watch, output: &Output) -> Result<Exit, Failure> {
    let options = WatchOptions {
        existing: watch.existing,
        taken: watch.taken,
    };
    let events = space.watch_with(watch.template.clone(), options).await?;
    let line = |event| {
        let (kind, tuple) = match event {
            Event::Written(tuple) => ("written", output.show(&tuple)),
            Event::Taken(tuple) => ("taken", output.show(&tuple)),
            Event::Missed if output.json => return r#"{"event":"missed"}"#.into(),
            Event::Missed => {
                return "missed: some events may be missing".into();
            }
        };
        match output.json {
            true => format!(r#"{{"event":"{kind}","tuple":{tuple}}}"#),
            false => format!("{kind} {tuple}"),
        }
    };
    output.stream(events, line).await
}
