//! The Secrets that the Helm chart uses by default.

use super::directory::{ADMINISTRATOR, AUTHORITIES, Directory};
use super::settings;
use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

pub(super) const FILE: &str = "secrets.json";
/// The largest quorum that the chart allows.
const CONTROLLERS_MAX: u32 = 5;
/// Where the chart mounts the CA of the internal listener.
const LISTENER_CA: &str = "/var/lib/millrace-internal-tls/ca.crt";

pub(super) struct Release<'a> {
    pub(super) name: &'a str,
    pub(super) namespace: &'a str,
}

impl Release<'_> {
    pub(super) fn write_secrets(&self, root: &Directory, renews: bool) -> Result<()> {
        let name = self.name;
        let password = root.random_text("admin.password")?;
        let properties = settings::properties(ADMINISTRATOR, password.trim(), LISTENER_CA.as_ref());
        let profile =
            format!("bootstrap = \"{name}:9092\"\ncommand_config = \"admin.properties\"\n");
        let admin = [
            ("password", password),
            ("admin.properties", properties),
            ("profile.toml", profile),
        ];
        let mut secrets = vec![
            self.secret("", &[("secret", root.random_text("secret")?)]),
            self.secret("-admin", &admin),
            self.secret("-metrics", &[("token", root.random_text("metrics.token")?)]),
        ];
        let subjects = [
            ("-control-tls", self.controller_names()),
            ("-tls", self.broker_names()),
        ];
        for (kind, (suffix, names)) in AUTHORITIES.into_iter().zip(subjects) {
            let (authority, ca) = root.authority(kind)?;
            let names = Vec::from_iter(names.iter().map(String::as_str));
            let issued = root.certify(kind, &authority, &names, renews)?;
            let files = [
                ("tls.crt", issued.certificate),
                ("tls.key", issued.key),
                ("ca.crt", ca),
            ];
            secrets.push(self.secret(suffix, &files));
        }
        let list = json!({"apiVersion": "v1", "kind": "List", "items": secrets});
        root.write(FILE, &format!("{list:#}\n"))
    }

    fn controller_names(&self) -> Vec<String> {
        let service = format!("{}-controller", self.name);
        Vec::from_iter((1..=CONTROLLERS_MAX).map(|id| format!("{service}-{id}.{service}")))
    }

    fn broker_names(&self) -> Vec<String> {
        let Release { name, namespace } = self;
        vec![
            (*name).to_owned(),
            format!("{name}.{namespace}"),
            format!("{name}.{namespace}.svc"),
            format!("{name}.{namespace}.svc.cluster.local"),
            format!("*.{name}-broker.{namespace}.svc"),
            format!("{name}-registry"),
            format!("{name}-registry.{namespace}"),
            format!("{name}-registry.{namespace}.svc"),
            format!("{name}-registry.{namespace}.svc.cluster.local"),
        ]
    }

    fn secret(&self, suffix: &str, files: &[(&str, String)]) -> Value {
        let encoded = files
            .iter()
            .map(|(key, text)| ((*key).to_owned(), json!(BASE64_STANDARD.encode(text))));
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": format!("{}{suffix}", self.name), "namespace": self.namespace},
            "data": Map::from_iter(encoded),
        })
    }
}
