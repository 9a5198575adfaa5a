//! The bodies of requests. The comment of a field is its description in `openapi.yaml`.

use std::borrow::Cow;

use bts_client::COMMIT_TUPLES_MAX;
use bts_client::tasks::TaskState;
use bts_client::text::json::parse_value;
use bts_client::text::{ParseError, SwapTuple, parse_replacement, parse_template, parse_tuple};
use bts_client::views::{self, object_with};
use bts_core::codec::at_most;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de};
use serde_json::json;
use serde_json::value::RawValue;

use crate::options::{Limits, Lists, Needs, Retention, Schedule, Seconds, SecondsOrZero, Signers};

/// The maximum number of inputs of a map, whose results the server keeps until the last one arrives.
const MAP_TASKS_MAX: usize = 1_000_000;

/// Derives the parser and the schema of each request. serde still rejects unknown members if a
/// request flattens a group of options, unless that group flattens another one.
macro_rules! requests {
    ($($request:item)*) => {$(
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        $request
    )*};
}

requests! {
    pub(super) struct Empty {}

    pub(super) struct Out {
        pub(super) tuple: Tuple,
        /// The time until the tuple expires.
        pub(super) ttl: Option<Seconds>,
        #[serde(flatten)]
        pub(super) lists: Lists,
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Find {
        pub(super) template: Template,
        /// Includes the wait for a match, which is unlimited by default.
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Swap {
        pub(super) template: Template,
        pub(super) tuple: Replacement,
        /// The time until the new tuple expires.
        pub(super) ttl: Option<Seconds>,
        #[serde(flatten)]
        pub(super) lists: Lists,
        /// Includes the wait for a match, which is unlimited by default.
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Watch {
        pub(super) template: Template,
        /// First report the tuples that already exist.
        #[serde(default)]
        pub(super) existing: bool,
        /// Also report tuples that are taken, are replaced, or expire.
        #[serde(default)]
        pub(super) taken: bool,
    }

    pub(super) struct ClaimTuple {
        pub(super) template: Template,
        /// The time until the claim is lost, unless the caller renews it. The default is 60.
        pub(super) lease: Option<Seconds>,
        /// The time until the tuples of the commit expire.
        pub(super) ttl: Option<Seconds>,
        #[serde(flatten)]
        pub(super) lists: Lists,
        /// Includes the wait for a match, which is unlimited by default.
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Commit {
        #[serde(deserialize_with = "at_most::<COMMIT_TUPLES_MAX, _, _>")]
        #[schemars(length(max = COMMIT_TUPLES_MAX))]
        pub(super) tuples: Vec<Tuple>,
    }

    pub(super) struct Set {
        pub(super) value: Field,
        /// Fail with `conflict` unless the key has this version.
        pub(super) if_version: Option<u64>,
        /// The time until the value expires.
        pub(super) ttl: Option<Seconds>,
        #[serde(flatten)]
        pub(super) lists: Lists,
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct KeyPrefix {
        /// Only the names that begin with this text.
        #[serde(default)]
        pub(super) prefix: String,
    }

    pub(super) struct Push {
        pub(super) task: Field,
        #[serde(flatten)]
        pub(super) schedule: Schedule,
        #[serde(flatten)]
        pub(super) limits: Limits,
        #[serde(flatten)]
        pub(super) retention: Retention,
        #[serde(flatten)]
        pub(super) needs: Needs,
        #[serde(flatten)]
        pub(super) signers: Signers,
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Map {
        #[serde(deserialize_with = "at_most::<MAP_TASKS_MAX, _, _>")]
        #[schemars(length(max = MAP_TASKS_MAX))]
        pub(super) tasks: Vec<Field>,
        #[serde(flatten)]
        pub(super) limits: Limits,
        #[serde(flatten)]
        pub(super) needs: Needs,
        #[serde(flatten)]
        pub(super) signers: Signers,
        /// Includes the wait for the results, which is unlimited by default.
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Clear {
        /// Also remove the tasks and the unread results of other clients.
        #[serde(default)]
        pub(super) all: bool,
    }

    pub(super) struct Wait {
        /// Includes the wait for the task, which is unlimited by default.
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct List {
        pub(super) state: TaskState,
        /// The default is 100.
        pub(super) limit: Option<usize>,
    }

    pub(super) struct Results {
        /// Also report the tasks that finish later.
        #[serde(default)]
        pub(super) follow: bool,
        /// Also report the tasks that these clients have pushed.
        pub(super) trust: Option<Vec<String>>,
    }

    pub(super) struct Work {
        /// Any text that differs between workers. The queue can then tell a broken worker from the
        /// others.
        #[serde(default)]
        pub(super) worker: String,
        /// Claim only the tasks that these clients, or this one, have pushed. Each is a name or a
        /// public key.
        pub(super) trust: Option<Vec<String>>,
        /// The time until the claim is lost, unless the caller renews it. The default is 60.
        pub(super) lease: Option<Seconds>,
        /// Includes the wait for a task, which is unlimited by default.
        pub(super) timeout: Option<Seconds>,
    }

    pub(super) struct Renew {
        /// A text for people, such as the progress or the end of a log.
        pub(super) report: Option<String>,
    }

    pub(super) struct Release {
        /// Only for a tuple: the time for which it stays hidden, at most 600.
        pub(super) delay: Option<SecondsOrZero>,
    }

    pub(super) struct Deliver {
        pub(super) result: Field,
    }

    pub(super) struct Fail {
        pub(super) error: String,
        /// With false, the task fails without a further attempt.
        pub(super) retry: Option<bool>,
        /// The time until the next attempt, instead of the back-off.
        pub(super) retry_after: Option<SecondsOrZero>,
    }

    pub(super) struct Decline {
        pub(super) reason: String,
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(inline, rename = "FieldText")]
pub(super) struct Field(
    #[serde(deserialize_with = "field")]
    #[schemars(with = "views::Field")]
    pub(super) bts_client::Field,
);

fn field<'de, D: Deserializer<'de>>(body: D) -> Result<bts_client::Field, D::Error> {
    parse_value(<&RawValue>::deserialize(body)?.get()).map_err(de::Error::custom)
}

fn list<'de, D: Deserializer<'de>, T>(
    body: D,
    parse: fn(&str) -> Result<T, ParseError>,
) -> Result<T, D::Error> {
    match <&RawValue>::deserialize(body)?.get() {
        text if text.starts_with('[') => parse(text).map_err(de::Error::custom),
        _ => Err(de::Error::custom("expected a list of fields")),
    }
}

/// Defines a JSON list that a parser of the library reads. Each element is a field, or matches one of
/// the further schemas.
macro_rules! list {
    ($name:ident($parsed:ty), $parse:expr, $description:literal $(, $further:expr)*) => {
        pub(super) struct $name(pub(super) $parsed);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(body: D) -> Result<Self, D::Error> {
                list(body, $parse).map(Self)
            }
        }

        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                let items = [generator.subschema_for::<views::Field>().to_value(), $($further),*];
                json_schema!({ "description": $description, "type": "array", "items": { "anyOf": items } })
            }
        }
    };
}

list!(
    Tuple(bts_client::Tuple),
    parse_tuple,
    "The fields of a tuple."
);
list!(
    Template(bts_client::Template),
    parse_template,
    "A field matches an equal field, a type matches any field of that type, a prefix matches the strings that begin with it, and null matches anything.",
    json!({ "type": "null" }),
    object_with(
        "type",
        json!({ "enum": ["int", "uint", "float", "bool", "string", "bytes"] })
    ),
    object_with("prefix", json!({ "type": "string" }))
);
list!(
    Replacement(SwapTuple),
    parse_replacement,
    "The new tuple. `taken` stands for a field of the old tuple, counted from 0.",
    object_with("taken", json!({ "type": "integer", "minimum": 0 }))
);
