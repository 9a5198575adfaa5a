//! Generates the end of `openapi.yaml` from the types of the requests and responses. The test fails
//! if the file is outdated, and rewrites the file if `BTS_REWRITE` is set.

use std::fmt::Write as _;
use std::marker::PhantomData;
use std::path::Path;

use bts_client::views::{Author, Outcome, Task};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::json::{JSON, NDJSON, Problem};
use super::{OPENAPI, answers, requests};

const MARKER: &str = "  # schemas.rs generates the rest of this file.\n";

#[test]
fn openapi_has_the_schemas_of_the_types() {
    let (written, _) = OPENAPI.split_once(MARKER).expect("the marker");
    let expected = format!("{written}{MARKER}{}", components());
    if std::env::var_os("BTS_REWRITE").is_some() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/web/serve/openapi.yaml");
        return std::fs::write(path, expected).expect("the file is writable");
    }
    assert!(
        OPENAPI == expected,
        "openapi.yaml is outdated: run `BTS_REWRITE=1 cargo test --workspace openapi`"
    );
}

fn components() -> String {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    settings.transforms.push(Box::new(RecursiveTransform(tidy)));
    let mut read = settings.clone().for_deserialize().into_generator();
    let mut written = settings.for_serialize().into_generator();
    let (mut bodies, mut responses) = (Map::new(), Map::new());
    macro_rules! add {
        ($to:ident, $with:expr, $module:ident: $($name:ident)*) => {$(
            $to.insert(stringify!($name).into(), $with(PhantomData::<$module::$name>));
        )*};
    }
    add!(bodies, |body| request(&mut read, body), requests:
        Out Find Swap Watch ClaimTuple Commit Set KeyPrefix Push Map Clear Wait List Results Work Renew
        Release Deliver Fail Decline);
    add!(responses, |body| response(&mut written, JSON, body), answers:
        Done Found All Count Key Spaces Keys Locks Version Deleted Queues Workers Pushed Mapped
        Tasks Changed Claimed ClaimedTuple);
    add!(responses, |body| response(&mut written, NDJSON, body), answers:
        Events KeyEvents Finished);
    let with = &mut written;
    for (name, response) in [
        (
            "Queue",
            response(with, JSON, PhantomData::<answers::OneQueue>),
        ),
        ("Task", response(with, JSON, PhantomData::<Task<Author>>)),
        ("Result", response(with, JSON, PhantomData::<Outcome>)),
        ("Error", response(with, JSON, PhantomData::<Problem>)),
    ] {
        responses.insert(name.into(), response);
    }
    let mut schemas = read.take_definitions(true);
    schemas.extend(written.take_definitions(true));
    schemas.sort_keys();
    let all = json!({ "requestBodies": bodies, "responses": responses, "schemas": schemas });
    let mut text = String::new();
    write_yaml(&mut text, &all, 1);
    text
}

fn request<T: JsonSchema>(generator: &mut SchemaGenerator, _: PhantomData<T>) -> Value {
    let required = T::json_schema(generator).get("required").is_some();
    json!({ "required": required, "content": { JSON: { "schema": generator.subschema_for::<T>() } } })
}

fn response<T: JsonSchema>(with: &mut SchemaGenerator, kind: &str, _: PhantomData<T>) -> Value {
    let mut schema = T::json_schema(with);
    tidy(&mut schema);
    json!({ "description": schema.get("description"), "content": { kind: { "schema": with.subschema_for::<T>() } } })
}

/// Removes the marks of Rust from a schema: the widths of numbers, line breaks, links to other
/// items, and the comment of each variant.
fn tidy(schema: &mut Schema) {
    schema.remove("format");
    if let Some(Value::String(text)) = schema.get_mut("description") {
        let mut parts = text.split("](");
        let first = parts.next().unwrap_or_default().to_owned();
        let plain = parts.fold(first, |mut plain, part| {
            plain.rfind('[').map(|start| plain.remove(start));
            plain + part.split_once(')').map_or(part, |(_, rest)| rest)
        });
        *text = plain.replace('\n', " ");
    }
    let variants = schema.get("oneOf").and_then(Value::as_array);
    let name = |variant: &Value| variant.get("const").cloned();
    if let Some(names) = variants.and_then(|all| all.iter().map(name).collect::<Option<Value>>()) {
        schema.remove("oneOf");
        schema.insert("enum".into(), names);
    }
}

/// Writes the components and their properties in block style, and the rest as JSON, which is YAML.
fn write_yaml(text: &mut String, object: &Value, depth: usize) {
    for (name, value) in object.as_object().into_iter().flatten() {
        let _ = write!(text, "{:1$}{name}:", "", 2 * depth);
        let has_members = value.as_object().is_some_and(|members| !members.is_empty());
        if has_members && (depth < 3 || (depth == 3 && name == "properties")) {
            text.push('\n');
            write_yaml(text, value, depth + 1);
        } else {
            let _ = writeln!(text, " {value}");
        }
    }
}
