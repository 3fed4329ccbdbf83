//! Keeps fields that moved into [`ShardSettings`] reachable where early 0.3.0 had them.
//!
//! Adding the fields again would break the struct literals of programs written for 0.3.0.

use super::assembly::Shape;
use super::config::{BrokerConfig, Settings};
use crate::settings::ShardSettings;
use std::ops::{Deref, DerefMut};

macro_rules! deref_to_shard_settings {
    ($owner:ty, $field:ident) => {
        impl Deref for $owner {
            type Target = ShardSettings;

            fn deref(&self) -> &ShardSettings {
                &self.$field
            }
        }

        impl DerefMut for $owner {
            fn deref_mut(&mut self) -> &mut ShardSettings {
                &mut self.$field
            }
        }
    };
}

deref_to_shard_settings!(Settings, shard);
deref_to_shard_settings!(BrokerConfig, shard);
deref_to_shard_settings!(Shape, settings);
