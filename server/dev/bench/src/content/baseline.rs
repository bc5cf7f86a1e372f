//! Protocol-free baselines for the content benchmark: local copies and `sendfile` over loopback.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::os;
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

const BUFFER_BYTES: usize = 256 << 10;

/// Wall-clock and CPU time, in seconds.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Cost {
    pub wall: f64,
    /// CPU time summed over all processes.
    pub cpu: f64,
}

impl Cost {
    /// Returns the median of each field.
    pub(super) fn median(costs: &[Self]) -> Self {
        Self { wall: median(costs.iter().map(|cost| cost.wall)), cpu: median(costs.iter().map(|cost| cost.cpu)) }
    }

    pub(super) fn ratio_to(&self, other: &Self) -> Self {
        Self { wall: self.wall / other.wall, cpu: self.cpu / other.cpu }
    }
}

pub(super) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Measures the `floor` and `ideal` baselines of [`ContentReport`](crate::content::ContentReport).
pub(super) async fn measure(source: PathBuf, dir: PathBuf, nodes: usize) -> io::Result<(Cost, Cost)> {
    let measured = move || {
        let copies: Vec<PathBuf> = (0..nodes).map(|node| dir.join(format!("copy-{node}"))).collect();
        let floor = time_parallel(copies.iter().map(|to| job(|| copy(File::open(&source)?, to, |_| ()))).collect())?;
        let ideal = measure_sendfile(&source, &copies)?;
        copies.iter().try_for_each(std::fs::remove_file)?;
        Ok((floor, ideal))
    };
    spawn_blocking(measured).await.map_err(io::Error::other)?
}

type Job<'a> = Box<dyn FnOnce() -> io::Result<()> + Send + 'a>;

fn job<'a>(work: impl FnOnce() -> io::Result<()> + Send + 'a) -> Job<'a> {
    Box::new(work)
}

/// Runs the jobs in parallel and times them, excluding thread creation.
fn time_parallel(jobs: Vec<Job<'_>>) -> io::Result<Cost> {
    let ready = Barrier::new(jobs.len() + 1);
    thread::scope(|scope| {
        let ready = &ready;
        let start = |job: Job<'_>| {
            ready.wait();
            job()
        };
        let threads: Vec<_> = jobs.into_iter().map(|job| scope.spawn(move || start(job))).collect();
        let (started, cpu) = (Instant::now(), process_cpu_time());
        ready.wait();
        for thread in threads {
            thread.join().map_err(|_panicked| io::Error::other("a thread panicked"))??;
        }
        Ok(Cost { wall: started.elapsed().as_secs_f64(), cpu: process_cpu_time().saturating_sub(cpu).as_secs_f64() })
    })
}

fn process_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or_default())
}

fn copy(mut from: impl Read, to: &Path, mut inspect: impl FnMut(&[u8])) -> io::Result<()> {
    let (mut to, mut block) = (File::create(to)?, vec![0; BUFFER_BYTES]);
    loop {
        let count = from.read(&mut block)?;
        let Some(bytes) = block.get(..count).filter(|bytes| !bytes.is_empty()) else { return Ok(()) };
        inspect(bytes);
        to.write_all(bytes)?;
    }
}

fn measure_sendfile(source: &Path, copies: &[PathBuf]) -> io::Result<Cost> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut jobs = Vec::new();
    for to in copies {
        let (receiver, sender) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
        jobs.push(job(move || send(&File::open(source)?, &sender)));
        jobs.push(job(move || {
            let mut hasher = blake3::Hasher::new();
            copy(receiver, to, |bytes| _ = hasher.update(bytes))?;
            std::hint::black_box(hasher.finalize());
            Ok(())
        }));
    }
    time_parallel(jobs)
}

fn send(file: &File, to: &TcpStream) -> io::Result<()> {
    let mut remaining = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    let mut offset = 0;
    while remaining > 0 {
        match os::send_file(to, file, &mut offset, remaining)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => remaining = remaining.saturating_sub(count),
        }
    }
    Ok(())
}
