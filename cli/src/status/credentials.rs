//! What `status` shows of the secrets that the servers use, and of checks that they have turned off.

use crate::control::answers::{Answers, TIME_MAX};
use crate::control::problems::some;
use control_api::calls::DescribeBrokerSecurity;
use control_api::client::ControlClient;
use control_api::image::MetadataImage;
use control_api::inspection::{Inspected, Inspection};
use control_api::level::Level;
use control_api::server_security::ServerSecurity;
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct ServerCredentials {
    /// By the server's name. `None` if a live broker has not reported.
    servers: BTreeMap<String, Option<ServerSecurity>>,
    /// Those of this command.
    own_ids: Vec<String>,
}

impl ServerCredentials {
    /// It has no servers below the feature level.
    pub(crate) async fn read(
        client: &ControlClient,
        answers: &Answers,
        image: &MetadataImage,
    ) -> ServerCredentials {
        if image.feature_level < Level::SAFE_DEFAULTS {
            return ServerCredentials::default();
        }
        let inspections = answers.iter().map(async |(address, answer)| {
            let name = format!("controller {}", answer.as_ref().ok()?.node);
            match client
                .inspect(address, Inspection::Security, TIME_MAX)
                .await
            {
                Ok(Inspected::Security(security)) => Some((name, Some(security))),
                _ => Some((name, None)),
            }
        });
        let (controllers, reports) = tokio::join!(
            join_all(inspections),
            client.call(DescribeBrokerSecurity, TIME_MAX)
        );
        let mut reports = BTreeMap::from_iter(reports.unwrap_or_default());
        let brokers = image.live_brokers();
        let brokers = brokers.map(|it| (format!("broker {}", it.id), reports.remove(&it.id)));
        ServerCredentials {
            servers: controllers.into_iter().flatten().chain(brokers).collect(),
            own_ids: client.credentials().describe().secret_ids,
        }
    }

    fn reported(&self) -> impl Iterator<Item = (&String, &ServerSecurity)> {
        (self.servers.iter()).filter_map(|(name, it)| Some((name, it.as_ref()?)))
    }

    /// `None` if no server matches.
    fn names(&self, matches: impl Fn(&ServerSecurity) -> bool) -> Option<String> {
        let matching = self.reported().filter(|(_, it)| matches(it));
        let names = Vec::from_iter(matching.map(|(name, _)| name.clone()));
        (!names.is_empty()).then(|| some(&names))
    }

    /// The servers' names, by their secrets. Those that have not reported have none.
    fn by_secrets(&self) -> BTreeMap<&[String], Vec<String>> {
        let mut names = BTreeMap::<&[String], Vec<String>>::new();
        for (name, security) in &self.servers {
            let ids = security.as_ref().map_or(&[][..], |it| &it.secret_ids);
            names.entry(ids).or_default().push(name.clone());
        }
        names
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let rejections = self.reported().filter_map(|(name, it)| {
            let reason = it.secret_rejection.as_ref()?;
            Some(format!(
                "secret file: that of {name} differs from its secret in use: {reason}"
            ))
        });
        let optional = self.names(|it| it.is_tls_optional);
        let auditing = self.names(|it| it.only_audits);
        let others = [
            self.rotation(),
            optional
                .map(|it| format!("optional TLS: {it} also allow plaintext to the controllers")),
            auditing.map(|it| format!("audit mode: {it} do not enforce the ACLs")),
        ];
        rejections.chain(others.into_iter().flatten()).collect()
    }

    /// A step has ended when all servers and this command have the same file.
    fn rotation(&self) -> Option<String> {
        let groups = self.by_secrets();
        let is_own_rotating = self.own_ids.len() > 1;
        if !is_own_rotating && groups.keys().all(|it| it.len() <= 1) {
            return None;
        }
        let differs = |ids: &&[String]| **ids != self.own_ids;
        Some(if groups.len() > 1 || groups.keys().any(differs) {
            "secrets differ: the servers and this command are not at one step of the rotation"
                .to_owned()
        } else {
            "two secrets: all servers have loaded this step of the rotation; take the next"
                .to_owned()
        })
    }

    pub(crate) fn text(&self) -> String {
        let lines = self.by_secrets().into_iter().filter_map(|(ids, names)| {
            let (signing, others) = ids.split_first()?;
            let others = String::from_iter(others.iter().map(|it| format!(", accepting {it}")));
            Some(format!("secret {signing}{others}: {}\n", some(&names)))
        });
        lines.collect()
    }

    pub(crate) fn json(&self) -> Value {
        let rows = self.reported().map(|(name, it)| {
            json!({
                "server": name,
                "secrets": it.secret_ids,
                "tls": it.has_tls,
                "tls_optional": it.is_tls_optional,
                "audit_only": it.only_audits,
            })
        });
        rows.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(own: &str, servers: &[Option<&str>]) -> Option<String> {
        let ids = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
        let security = |letters| ServerSecurity {
            secret_ids: ids(letters),
            ..ServerSecurity::default()
        };
        let servers = servers.iter().zip(1..);
        let credentials = ServerCredentials {
            servers: (servers.map(|(it, id)| (format!("broker {id}"), it.map(security)))).collect(),
            own_ids: ids(own),
        };
        Some(credentials.rotation()?.split(':').next()?.to_owned())
    }

    #[test]
    fn a_step_has_ended_only_when_every_server_has_reported_it() {
        assert_eq!(warning("1", &[Some("1"), None]), None);
        for servers in [[Some("1"); 2], [Some("12"), None], [Some("12"), Some("21")]] {
            assert_eq!(warning("12", &servers).unwrap(), "secrets differ");
        }
        assert_eq!(warning("12", &[Some("12"); 2]).unwrap(), "two secrets");
        assert_eq!(warning("2", &[Some("21"); 2]).unwrap(), "secrets differ");
    }
}
