//! `grapevine backup` and `grapevine restore`: runs the operation and prints its result.

use std::io::Write as _;

use anyhow::bail;
use grapevine_base::hint::Hint;
use grapevine_base::{clock, private_file};
use shared::format::{self, counted};
use shared::wire::backup::BackupManifest;

use crate::args::backup::{Backup, Restore};
use crate::backup::error::{BackupError, Damage};
use crate::backup::{create, restore, verify};
use crate::commands::BadInput;
use crate::commands::data_dir::lock;
use crate::commands::shared_storage::refuse_linked;
use crate::config::packaged;
use crate::output::Output;

pub(super) fn back_up(Backup { dir, verify, data_dir }: &Backup) -> anyhow::Result<()> {
    let (mut out, shown) = (Output::default(), dir.display());
    if *verify {
        let verify::Verified { latest, earlier, damage } = verify::run(dir).map_err(classify)?;
        for state in earlier.iter().rev() {
            writeln!(out, "Earlier state {}: {}", state.generation, clock::rfc3339(state.created_ms))?;
        }
        if !damage.is_empty() {
            bail!("the backup in {shown} has {}", print(&damage)?);
        }
        return Ok(writeln!(out, "The backup in {shown} is intact: {}.", describe(&latest))?);
    }

    refuse_linked(data_dir, "back up the database and the bucket instead")?;
    let create::Created { manifest, copied, earlier_states, damage } = create::run(data_dir, dir).map_err(classify)?;
    writeln!(out, "Wrote a backup to {shown}: {}; copied {}.", describe(&manifest), counted(copied, "new blob"))?;
    if earlier_states > 0 {
        writeln!(out, "It also keeps {}.", counted(earlier_states, "earlier state"))?;
    }
    if !damage.is_empty() {
        bail!(
            "the backup omits {} of the server; to repair them, restart the server after {}",
            print(&damage)?,
            Hint::local("fsck --repair")
        );
    }
    Ok(())
}

pub(super) fn restore(Restore { dir, state, data_dir, skip_damaged }: &Restore) -> anyhow::Result<()> {
    let plan = restore::Plan::new(dir, *state, data_dir).map_err(classify)?;
    private_file::create_dir(data_dir).map_err(|error| classify(BackupError::Unusable(data_dir.clone(), error)))?;
    let _lock = lock(data_dir)?;
    let (manifest, skipped) = match plan.run(*skip_damaged) {
        Ok(restored) => restored,
        Err(error) => {
            if let BackupError::Damaged { damage, .. } = &error {
                print(damage)?;
            }
            return Err(classify(error));
        }
    };
    let mut out = Output::default();
    if !skipped.is_empty() {
        writeln!(out, "Skipped {}.", print(&skipped)?)?;
    }
    writeln!(out, "Restored {} from the backup: {}.", data_dir.display(), describe(&manifest))?;
    if rustix::process::geteuid().is_root() && !packaged::is_service_dir(data_dir) {
        writeln!(
            out,
            "The files belong to root. If the server runs as another user, change their owner with chown -R."
        )?;
    }
    writeln!(out, "To replace the original server, make sure that it is permanently stopped, then start this one.")?;
    Ok(writeln!(
        out,
        "Repeat any token revocations, and changes to accounts and labels, made since the backup. \
         Machines return only the policies of the names that they deploy."
    )?)
}

/// Prints one line per damaged file, and returns their count in words.
fn print(damage: &[Damage]) -> std::io::Result<String> {
    let mut out = Output::default();
    damage.iter().try_for_each(|found| writeln!(out, "{found}"))?;
    Ok(counted(damage.len() as u64, "damaged file"))
}

fn describe(manifest: &BackupManifest) -> String {
    let bytes = manifest.blobs.values().fold(0, |sum: u64, size| sum.saturating_add(*size));
    format!(
        "server {} at {}, {} ({})",
        manifest.server.short(),
        clock::rfc3339(manifest.created_ms),
        counted(manifest.blobs.len() as u64, "blob"),
        format::bytes(bytes)
    )
}

fn classify(error: BackupError) -> anyhow::Error {
    if error.is_refusal() { BadInput::Backup(error).into() } else { error.into() }
}
