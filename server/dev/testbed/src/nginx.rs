//! A single-process nginx with a temporary configuration, killed on drop.

use tokio::net::TcpStream;

use crate::prerequisites::program;
use crate::process_group::ProcessGroup;
use crate::wait::eventually;

#[derive(Debug)]
pub struct Nginx {
    _process: ProcessGroup,
    dir: tempfile::TempDir,
}

impl Nginx {
    /// Starts nginx with `http` as the body of its `http` block and waits until it listens on `port`.
    pub async fn start(http: &str, port: u16) -> Self {
        let dir = tempfile::Builder::new().prefix("grapevine-nginx").tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {};\n", path(kind)));
        let config = format!(
            "daemon off;\nmaster_process off;\npid {};\nevents {{}}\nhttp {{\naccess_log off;\n{}{http}}}\n",
            path("pid"),
            folders.concat()
        );
        std::fs::write(dir.path().join("nginx.conf"), config).unwrap();
        let binary = program("nginx");
        let command = [&binary, "-p", &path(""), "-c", &path("nginx.conf"), "-e", &path("error.log")];
        let nginx = Self { _process: ProcessGroup::spawn(&command, &dir.path().join("stderr"), &[]), dir };
        eventually("nginx listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
        nginx
    }
}

impl Drop for Nginx {
    /// Prints the nginx logs if the test failed.
    fn drop(&mut self) {
        for log in ["stderr", "error.log"].into_iter().filter(|_| std::thread::panicking()) {
            println!("nginx, {log}:\n{}", std::fs::read_to_string(self.dir.path().join(log)).unwrap_or_default());
        }
    }
}
