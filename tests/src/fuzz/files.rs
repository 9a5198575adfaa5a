//! Fuzzes the parsers for text and files that people write or copy: tuples, configurations,
//! certificates and keys.

use bts_certs::Description;
use bts_certs::deployment::{DeploymentPlan, create_deployment};
use bts_certs::directory::Existing;
use bts_client::Config;
use bts_client::text;
use bts_link::cluster::Cluster;
use bts_link::toml_file::TomlFile;
use bts_link::{Identity, LocalIdentity};
use bts_replica::Settings;
use tempfile::TempDir;

use crate::kit::rng::Rng;

/// Parses tuples, templates and replacements. Their text form must be parsed as the same value.
pub fn text(bytes: &[u8]) {
    let Ok(typed) = str::from_utf8(bytes) else {
        return;
    };
    if let Ok(tuple) = text::parse_tuple(typed) {
        assert!(tuple.check().is_ok());
        let shown = text::show_tuple(&tuple);
        assert!(!shown.contains(|c: char| c.is_control()), "{shown:?}");
        assert_eq!(text::parse_tuple(&shown).as_ref(), Ok(&tuple), "{shown}");
        let json = text::show_tuple_as_json(&tuple);
        assert_eq!(text::parse_tuple(&json).as_ref(), Ok(&tuple), "{json}");
        let same = text::parse_template(typed).expect("every tuple is a template");
        assert!(same.matches(&tuple));
    }
    if let Ok(template) = text::parse_template(typed) {
        assert!(template.check().is_ok());
        let shown = text::show_template(&template);
        assert_eq!(text::parse_template(&shown), Ok(template), "{shown}");
    }
    if let Ok(replacement) = text::parse_replacement(typed) {
        let taken = text::parse_tuple("(1, \"two\", 3)").expect("a tuple");
        assert_eq!(
            replacement.fill(&taken).is_ok(),
            replacement.check(3).is_ok()
        );
    }
    let _ = text::parse_tuples(typed);
}

/// Parses a cluster file. If it is valid, it is written again, and must be parsed as the same
/// cluster.
pub fn cluster_file(bytes: &[u8]) {
    let Some(file) = toml(bytes, "cluster.toml") else {
        return;
    };
    let cluster = match Cluster::parse(&file) {
        Ok(cluster) => cluster,
        Err(error) => return assert!(error.to_string().starts_with("cluster.toml:")),
    };
    let written = TomlFile::given("cluster.toml", cluster.to_toml());
    let again = Cluster::parse(&written).expect("our own file");
    assert_eq!(again.configuration(), cluster.configuration());
    assert_eq!(
        again.configuration().policy().hash(),
        cluster.configuration().policy().hash()
    );
    assert!(again.replicas().eq(cluster.replicas()));
}

thread_local! {
    /// The files that settings refer to.
    static DEPLOYMENT: TempDir = deployment();
}

/// Parses the settings of a replica or of a client, as the first byte says. The parser runs in the
/// directory of a real deployment, so the settings can refer to its files.
pub fn settings(bytes: &[u8]) {
    let mut rng = Rng::from_input(bytes);
    let is_client = rng.once_in(2);
    let text = rng.rest();
    DEPLOYMENT.with(|directory| {
        let path = directory.path().join("settings.toml");
        let Ok(said) = str::from_utf8(&text) else {
            return;
        };
        let file = TomlFile::given(path, said);
        let told = if is_client {
            Config::parse(&file).err().map(|error| error.to_string())
        } else {
            Settings::parse(&file).err().map(|error| error.to_string())
        };
        assert!(told.is_none_or(|told| !told.is_empty()));
    });
}

/// Parses a certificate in DER.
pub fn certificate(bytes: &[u8]) {
    let described = Description::from_der(bytes);
    if let Ok(described) = &described {
        let shown = described.to_string();
        assert!(!shown.contains(|c: char| c.is_control() && c != '\n'));
    }
    if let Ok(identity) = Identity::from_der(bytes) {
        assert!(identity.name.len() <= 64 && identity.to_string().is_ascii());
        assert!(described.is_ok(), "a valid certificate can be described");
    }
}

/// Parses a certificate and a key in PEM, with a zero between them.
pub fn identity(bytes: &[u8]) {
    let mut parts = bytes.split(|byte| *byte == 0);
    let mut part = || parts.next().unwrap_or_default();
    let certificate = part();
    let key = part();
    if let Ok(local) = LocalIdentity::from_pem(certificate, key) {
        let public = local.signing_key().verifying_key();
        assert_eq!(public.to_bytes(), local.identity().key);
        assert!(!format!("{local:?}").is_empty());
    }
}

fn toml(bytes: &[u8], name: &str) -> Option<TomlFile> {
    Some(TomlFile::given(name, str::from_utf8(bytes).ok()?))
}

/// Creates a deployment of four replicas and a client.
pub(super) fn deployment() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let plan = DeploymentPlan::temporary(4, vec!["alice".into()]).expect("free ports");
    create_deployment(directory.path(), &plan, Existing::Keep).expect("a new directory");
    directory
}
