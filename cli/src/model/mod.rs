//! Health, lag and size, as every command shows them.

pub(crate) mod age;
pub(crate) mod health;
pub(crate) mod lag;
pub(crate) mod records;
pub(crate) mod size;
pub(crate) mod time_search;
