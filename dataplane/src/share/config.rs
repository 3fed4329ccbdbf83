//! A share group's configs, resolved once for each version of the metadata.

use crate::io::Io;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::shard::services::Services;
use config_tables::share_config::ShareConfig;
use std::cell::RefCell;
use std::rc::Rc;

#[derive(Default)]
pub(crate) struct ConfigCache(RefCell<Option<(u64, Rc<ShareConfig>)>>);

impl ConfigCache {
    pub(crate) fn get<I: Io>(&self, services: &Services<I>, group: &str) -> Rc<ShareConfig> {
        services.with_image(|image| {
            let mut cached = self.0.borrow_mut();
            cached.take_if(|(index, _)| *index != image.index);
            let resolve = || {
                ShareConfig::new(
                    image.group_configs.get(group),
                    &configs_of_broker(image, services.broker),
                )
            };
            cached
                .get_or_insert_with(|| (image.index, Rc::new(resolve())))
                .1
                .clone()
        })
    }
}
