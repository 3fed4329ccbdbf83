//! The broker's side of the control plane: one thread that registers, sends heartbeats, follows the metadata and carries the
//! shards' requests to the controllers. To a shard it is one more inbox.

mod catch_up;
mod checkpointer;
mod controllers_file;
pub mod disk_file;
pub mod door;
mod events;
mod failures;
mod image_copy;
mod image_file;
mod link;
pub mod machine;
mod metrics;
mod regression;
mod rollback;
mod security_report;
pub mod stray_files;
pub(crate) mod stray_report;
mod tokio_door;
mod watchdog;

pub use checkpointer::CHECKPOINT_FILE;
pub use image_file::{ImageError, decode_image, encode_image, load_image};
pub use link::{Link, LinkError, LinkParts};
pub use metrics::LinkMetrics;
pub use tokio_door::{Controllers, TokioDoor};
