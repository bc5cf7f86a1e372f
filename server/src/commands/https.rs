//! Loads the server's HTTPS certificate, and renews the one that it issues to itself.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use grapevine_api::public_url::AllowedHost;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::error_chain::explain;
use grapevine_base::shutdown::Tasks;
use grapevine_base::timers;
use grapevine_net::tls::{ServerCertificate, TrustError, self_signed};
use tokio::time::sleep;
use tracing::warn;

use crate::args::serve::Serve;
use crate::commands::BadInput;

/// How often the server looks for a new address, and whether the certificate is due.
const RENEWAL_INTERVAL: Duration = Duration::from_hours(1);
/// How many times in that interval the server checks whether its clock was set.
const CLOCK_CHECKS: u32 = 60;

/// Returns `None` if TLS is disabled.
pub(super) fn certificate(flags: &Serve, tasks: &Tasks) -> Result<Option<ServerCertificate>, BadInput> {
    let files = if flags.tls_self_signed {
        let files = issue(flags)?;
        // Without the CA, clients trust the certificate itself, so only a restart may replace it.
        if self_signed::is_from_ca(&flags.data_dir) {
            tasks.spawn(tasks.token().clone().run_until_cancelled_owned(renew(Box::new(flags.clone()))));
        }
        Some(files)
    } else {
        flags.tls_cert.clone().zip(flags.tls_key.clone())
    };
    Ok(files.map(|(certificate, key)| ServerCertificate::new(&certificate, &key)).transpose()?)
}

fn issue(flags: &Serve) -> Result<(PathBuf, PathBuf), TrustError> {
    let names = flags.allowed_host.iter().map(|host| host.name().to_owned());
    let own = AllowedHost::own(flags.port).map(|host| host.name().to_owned());
    let advertised = flags.advertise.map(|address| address.ip().to_string());
    self_signed::files_with_host_names(&flags.data_dir, flags.host, names, own.into_iter().chain(advertised).collect())
}

async fn renew(flags: Box<Serve>) {
    loop {
        wait_for_next_check().await;
        let flags = flags.clone();
        if let Ok(Err(error)) = spawn_blocking(move || issue(&flags)).await {
            warn!("failed to renew the HTTPS certificate: {}", explain(&error));
        }
    }
}

/// Returns early if the clock jumps. A machine that boots with a wrong date issues a certificate that no client accepts.
async fn wait_for_next_check() {
    for _ in 0..CLOCK_CHECKS {
        let before = SystemTime::now();
        sleep(timers::scaled(RENEWAL_INTERVAL) / CLOCK_CHECKS).await;
        if before.elapsed().unwrap_or(Duration::MAX) > RENEWAL_INTERVAL {
            return;
        }
    }
}
