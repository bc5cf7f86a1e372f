//! Grapevine's dashboard, a Leptos application that displays the event stream and calls the REST API.
//!
//! Start with the [`dashboard`] crate (browser-independent state and layout), then [`socket`] and [`rest`] (server
//! access), [`session`] (shared state), [`pages`] and [`components`].

pub mod app;
pub mod components;
mod departure;
mod findings;
pub mod folder;
pub mod lazy_modules;
mod lookups;
pub mod pages;
pub mod recent_frames;
pub mod refetch;
pub mod rest;
pub mod server_url;
pub mod session;
mod sign_in;
pub mod socket;
mod tab_storage;
pub mod tasks;
pub mod user;
