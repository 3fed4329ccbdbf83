//! Backs up and restores the controllers' state.

pub mod backup_file;
pub mod directory;
pub mod restore;
pub(crate) mod restore_upload;
