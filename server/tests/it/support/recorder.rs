//! Traffic capture for the encryption tests.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use grapevine_base::shutdown::Tasks;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A TCP proxy to a local port that records the traffic in both directions.
pub(crate) struct RecordingProxy {
    port: u16,
    record: Arc<Mutex<Vec<u8>>>,
}

impl RecordingProxy {
    pub(crate) async fn start(port: u16, tasks: &Tasks) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let recorder = Self { port: listener.local_addr().unwrap().port(), record: Arc::default() };
        let (record, group) = (recorder.record.clone(), tasks.clone());
        let token = tasks.token().clone();
        tasks.spawn(token.clone().run_until_cancelled_owned(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
                let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
                for task in [
                    group.spawn(token.clone().run_until_cancelled_owned(copy_and_record(
                        from_client,
                        to_server,
                        record.clone(),
                    ))),
                    group.spawn(token.clone().run_until_cancelled_owned(copy_and_record(
                        from_server,
                        to_client,
                        record.clone(),
                    ))),
                ] {
                    drop(task);
                }
            }
        }));
        recorder
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Number of bytes recorded.
    pub(crate) fn len(&self) -> usize {
        self.record.lock().unwrap().len()
    }

    pub(crate) fn count(&self, text: &str) -> usize {
        self.record.lock().unwrap().windows(text.len()).filter(|window| *window == text.as_bytes()).count()
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        self.record.lock().unwrap().windows(text.len()).any(|window| window == text.as_bytes())
    }
}

async fn copy_and_record(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    record: Arc<Mutex<Vec<u8>>>,
) -> io::Result<()> {
    let mut bytes = [0; 4096];
    loop {
        let count = from.read(&mut bytes).await?;
        if count == 0 {
            return to.shutdown().await;
        }
        record.lock().unwrap().extend_from_slice(&bytes[..count]);
        to.write_all(&bytes[..count]).await?;
    }
}
