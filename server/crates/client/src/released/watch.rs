//! The watch with a choice of two styles.

use std::io::Write;

use grapevine_net::tls::Trust;
use tokio_util::sync::CancellationToken;

use crate::endpoint::Endpoint;
use crate::watch::{Style, WatchError, follow};

/// Calls [`follow`] with [`Style::Json`] or [`Style::Text`].
///
/// # Errors
/// Fails if the first connection attempt fails or `out` cannot be written.
pub async fn run(
    endpoint: &Endpoint,
    trust: Option<Trust>,
    json: bool,
    out: &mut impl Write,
    token: &CancellationToken,
) -> Result<(), WatchError> {
    follow(endpoint, trust, if json { Style::Json } else { Style::Text }, out, token).await
}
