//! Enforces a fetch quota on a share consumer without holding up its acknowledgements.
//!
//! Its locks would run out while its connection is muted. So the connection stays open for the
//! throttle time, and its fetches acquire nothing.

use control_api::image::MetadataImage;

use super::reservations::ADMISSION_BURST_NANOS;
use super::{QuotaClient, Quotas, SharePause};
use crate::io::Instant;
use crate::metrics::quotas::QuotaMetrics;

impl Quotas {
    pub fn pause_shares(&self, image: &MetadataImage, client: QuotaClient<'_>, until: Instant) {
        let limit = self.limits(&image.security.quotas, client).fetch;
        let pause = limit.map(|it| SharePause {
            bucket: it.bucket,
            until,
        });
        client.cache.share_pause.set(pause);
    }

    /// Before each ShareFetch, so that a pause cannot end in the middle of one.
    pub fn update_share_pause(
        &self,
        image: &MetadataImage,
        client: QuotaClient<'_>,
        now: Instant,
        metrics: &QuotaMetrics,
    ) {
        let cache = client.cache;
        // A new connection waits for the debt beyond the burst, so reconnecting gains nothing.
        if !cache.has_fetched_shares.replace(true)
            && let Some(limit) = self.limits(&image.security.quotas, client).fetch
        {
            let debt_nanos = self.bucket(limit, now, metrics).debt_nanos(now);
            let until = now.after_nanos(debt_nanos.saturating_sub(ADMISSION_BURST_NANOS));
            self.pause_shares(image, client, until);
        }
        (cache.share_pause).update(|pause| pause.filter(|it| now < it.until));
    }

    pub fn share_pause_end(
        &self,
        image: &MetadataImage,
        client: QuotaClient<'_>,
    ) -> Option<Instant> {
        let pause = client.cache.share_pause.get()?;
        let limit = self.limits(&image.security.quotas, client).fetch?;
        (limit.bucket == pause.bucket).then_some(pause.until)
    }
}
