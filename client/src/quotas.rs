//! The request that lists client quotas.

use crate::Client;
use crate::error::check;
use anyhow::{Context, Result};
use control_api::security::quota::{
    CLIENT_ID, EntityName, IP, QuotaChange, QuotaEntity, QuotaKey, QuotaValue, USER,
};
use wire::messages::DescribeClientQuotasRequest;

impl Client {
    /// Each entity's quotas, as the change that sets them.
    pub async fn quotas(&mut self) -> Result<Vec<QuotaChange>> {
        let request = DescribeClientQuotasRequest::default();
        let response = self.call_any(&request, |response| {
            check(response.error_code, response.error_message)?;
            let mut quotas = Vec::new();
            for entry in response.entries.unwrap_or_default().iter() {
                let [user, client_id, ip] = [USER, CLIENT_ID, IP].map(|kind| {
                    let part = entry.entity.iter().find(|it| it.entity_type == kind)?;
                    Some(part.entity_name.map_or(EntityName::Default, |name| {
                        EntityName::Named(name.to_owned())
                    }))
                });
                let values = entry.values.iter().map(|it| {
                    let key = QuotaKey::from_name(it.key).with_context(|| {
                        format!("this program does not know the quota {}", it.key)
                    })?;
                    Ok((key, Some(QuotaValue::new(it.value))))
                });
                quotas.push(QuotaChange {
                    entity: QuotaEntity {
                        user,
                        client_id,
                        ip,
                    },
                    values: values.collect::<Result<_>>()?,
                });
            }
            Ok(quotas)
        });
        response.await.context("cannot list the quotas")
    }
}
