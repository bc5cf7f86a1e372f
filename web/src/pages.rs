//! The dashboard's views and panels. Each owns its data and API requests.

pub mod calls;
pub mod concurrency;
pub mod faults;
pub mod file;
pub mod files;
pub mod header;
pub mod inspector;
pub mod lessons;
pub mod live;
pub mod network;
pub mod simulator;
pub mod time;
pub mod uploads;
