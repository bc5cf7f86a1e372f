//! Metrics of the process and its machine: resource use, disks and certificates.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use grapevine_net::pki;
use grapevine_net::tls::ServerCertificate;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::metrics::{Snapshot, Value, families};

/// The directories and the certificate that a process uses.
#[derive(Debug, Clone, Default)]
pub struct Host {
    pub data_dir: Option<PathBuf>,
    pub export_dir: Option<PathBuf>,
    pub https: Option<ServerCertificate>,
}

impl Host {
    /// Performs blocking I/O.
    pub(crate) fn collect(&self, out: &mut Snapshot) {
        let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok();
        out.add_known(&families::CPU, &[], cpu.map(|time| Value::Seconds(time.as_secs_f64())));
        out.add_known(&families::RESIDENT_MEMORY, &[], resident_bytes());
        out.add_known(&families::OPEN_FDS, &[], open_descriptors());
        out.add_known(&families::MAX_FDS, &[], getrlimit(Resource::Nofile).current);
        for (label, dir) in [("data", &self.data_dir), ("export", &self.export_dir)] {
            if let Some(disk) = dir.as_ref().and_then(|dir| rustix::fs::statvfs(dir).ok()) {
                out.add(&families::DISK_FREE, &[label], disk.f_bavail.saturating_mul(disk.f_frsize));
                out.add(&families::DISK_SIZE, &[label], disk.f_blocks.saturating_mul(disk.f_frsize));
            }
        }
        let expiry = &families::CERTIFICATE_EXPIRY;
        out.add_known(expiry, &["member"], self.data_dir.as_deref().and_then(pki::expiry));
        out.add_known(expiry, &["https"], self.https.as_ref().and_then(ServerCertificate::expiry));
    }
}

fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.split_whitespace().next()?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

fn open_descriptors() -> Option<u64> {
    const DIR: &str = "/proc/self/fd";
    // Since Linux 6.2, the directory's size is the count, which saves listing thousands of sockets.
    match fs::metadata(DIR).ok()?.len() {
        0 => Some(fs::read_dir(DIR).ok()?.count() as u64),
        count => Some(count),
    }
}
