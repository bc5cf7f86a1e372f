//! Opens the event stream, on a connection like that of any other request.

use grapevine_net::dial::HostPort;
use reqwest::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use reqwest::{Method, StatusCode, Upgraded};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::client::Client;
use crate::error::ClientError;

pub(crate) type Socket = WebSocketStream<Upgraded>;

impl Client {
    pub(crate) fn place(&self) -> &HostPort {
        &self.endpoint.place
    }

    /// Makes one attempt. The caller sets the timeout.
    pub(crate) async fn event_stream(&self, query: &str) -> Result<Socket, ClientError> {
        let request = self
            .request(Method::GET, format!("/ws?{query}").trim_end_matches('?'))
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, generate_key());
        let response = self.open(self.finish(request)?).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(ClientError::from_response(response.status(), None, &[]));
        }

        let upgraded = response.upgrade().await.map_err(|error| ClientError::from_transport(&error, &self.endpoint))?;
        Ok(WebSocketStream::from_raw_socket(upgraded, Role::Client, None).await)
    }
}
