//! Gives a restored cluster the newest users and ACLs in the store, whichever snapshot its records
//! are from. Older ones would bring back the access that was revoked after an incident.

use anyhow::bail;
use control_api::readers::{ReaderPolicy, Readers};
use control_api::secret::Secret;

use super::{Snapshot, claim_sequences, get, is_lost};
use crate::io::objects::{ObjectStore, StoreError};
use crate::log::remote::snapshot::{StoredClaim, StoredImage, claim_name};

impl Snapshot {
    /// Returns the time of those users and ACLs. Without a secret, it leaves the users out.
    ///
    /// The ACLs of a name may by now be those of its next owner. So it fails if the records of a
    /// topic that has lost its name since would get new readers, unless `policy` allows that.
    pub async fn adopt_newest_access(
        &mut self,
        store: &dyn ObjectStore,
        secret: Option<&Secret>,
        policy: ReaderPolicy,
    ) -> anyhow::Result<i64> {
        let cluster = &self.image.cluster_id;
        let mut newest: Option<(i64, StoredImage)> = None;
        for sequence in claim_sequences(store, cluster).await?.into_iter().rev() {
            let (claim, stored) = match read_image(store, cluster, sequence).await {
                Err(error) if is_lost(&error) => continue,
                read => read?,
            };
            if (newest.as_ref()).is_none_or(|(_, it)| it.image.index < stored.image.index) {
                newest = Some((claim.snapshot.taken_ms, stored));
            }
            // The claim of a restore that has not run yet may name an old snapshot.
            if claim.restored_ms.is_none() {
                break;
            }
        }
        let Some((taken_ms, mut stored)) = newest else {
            bail!("no snapshot of cluster {cluster} is intact");
        };
        for topic in self.image.topics.values() {
            let newest = &stored.image;
            if newest.topic_ids.get(&topic.name) != Some(&topic.id)
                && Readers::of_topic(newest, topic.id).is_some()
                && policy.check(newest, topic.id, &topic.name).is_err()
            {
                bail!(
                    "topic {} was deleted since, and the newest ACLs of its name let clients read it that could not before; add --earlier-access or --allow-new-readers",
                    topic.name
                );
            }
        }
        if let Some(secret) = secret {
            stored.decrypt_users(secret)?;
        }
        let security = stored.image.security;
        self.missing_users = stored.users.saturating_sub(security.users.len());
        self.image.security.users = security.users;
        self.image.security.acls = security.acls;
        Ok(taken_ms)
    }
}

async fn read_image(
    store: &dyn ObjectStore,
    cluster: &str,
    sequence: u64,
) -> Result<(StoredClaim, StoredImage), StoreError> {
    let claim = get(store, claim_name(cluster, sequence), StoredClaim::decode).await?;
    let name = claim.snapshot.part_name(cluster, 0);
    Ok((claim, get(store, name, StoredImage::decode).await?))
}
