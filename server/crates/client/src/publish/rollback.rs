//! `grapevine rollback`: chooses the version, and publishes its content again.

use grapevine_base::names::Name;
use grapevine_control::rollout::last_good::judge;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::publication::PublishOut;
use shared::wire::rest::FileOut;

use crate::publish::commit::Commit;
use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

/// Number of newest versions among which `rollback` looks for its default target.
const MAX_DEPTH: usize = 500;
/// Number of skipped versions that are explained.
const MAX_EXPLAINED: usize = 5;

impl Session {
    /// Publishes the content of version `to` again, by default the last good one. Returns the result and that version's
    /// number. While a staged rollout is open or aborted, the default is the latest version. Without `to`, a set
    /// returns as a whole.
    ///
    /// # Errors
    /// Fails if a request fails, the version is not retained, or the name gains a version meanwhile.
    #[doc(hidden)] // internal
    pub async fn restore(&self, name: &Name, to: Option<u64>, is_now: bool) -> Result<(PublishOut, u64), PublishError> {
        let latest = self.latest(name).await?;
        let target = match to {
            Some(version) => self.chosen(name, &latest, version).await?,
            None if self.has_candidate(&latest).await? => {
                self.warn_of_set(name, &latest).await;
                self.chosen(name, &latest, latest.version).await?
            }
            None => self.last_good(name, &latest).await?,
        };
        if !is_now && let Ok(Some(note)) = self.unpaced(&latest, &target).await {
            warn(&note);
        }
        let commit = Commit::new(self, name, Some(&latest)).await?;
        let restore = async || self.client.restore(&latest, target.version, (is_now, to.is_some()), &commit.id).await;
        Ok((commit.run(&target.content_hash, restore).await?, target.version))
    }

    /// An operator who also rolled back each other member would undo the last good set.
    async fn warn_of_set(&self, name: &Name, latest: &FileOut) {
        let Ok(Some(release)) = self.client.release(&latest.id).await else { return };
        let others: Vec<_> = release.note.with.into_iter().map(|other| other.name).collect();
        if !others.is_empty() {
            warn(&format!(
                "discarding the candidates of {name} and {}; no further rollback is needed",
                others.join(", ")
            ));
        }
    }

    /// Returns the versions up to `latest`, newest first, with the server's verdicts.
    async fn judged(&self, latest: &FileOut) -> Result<Vec<VersionOut>, PublishError> {
        let mut history = self.retry().run(async || self.client.versions(&latest.id, MAX_DEPTH).await).await?;
        history.retain(|version| version.file.version <= latest.version);
        // Servers up to release 0.3.0 give none.
        if history.iter().all(|version| version.last_good.is_none()) {
            judge(&mut history, |_| 0);
        }
        Ok(history)
    }

    async fn chosen(&self, name: &Name, latest: &FileOut, version: u64) -> Result<FileOut, PublishError> {
        let target = self.version(name, latest, version).await?;
        let judged = self.judged(latest).await?.into_iter().find(|it| it.file.version == version);
        if let Some(objection) = judged.and_then(|it| it.objection) {
            warn(&format!("v{version} {objection}"));
        }
        Ok(target)
    }

    async fn last_good(&self, name: &Name, latest: &FileOut) -> Result<FileOut, PublishError> {
        let history = self.judged(latest).await?;
        let is_other = |it: &&VersionOut| !it.file.pruned && it.file.content_hash != latest.content_hash;
        let mut others = history.iter().filter(is_other);
        for skipped in others.clone().take_while(|it| it.last_good != Some(true)).take(MAX_EXPLAINED) {
            warn(&format!(
                "skipping v{}, which {}",
                skipped.file.version,
                skipped.objection.as_deref().unwrap_or_default()
            ));
        }
        let problem = match others.clone().find(|it| it.last_good == Some(true)) {
            Some(good) => return Ok(good.file.clone()),
            None if others.next().is_none() => "has no earlier version whose content is retained".to_owned(),
            None => format!(
                "has no earlier version that is known to be good; see {}, and pass --to",
                self.history_hint(name)
            ),
        };
        Err(PublishError::Refused(format!("{name} {problem}")))
    }

    /// Names the machines that would deploy `target` without waiting for a turn.
    async fn unpaced(&self, latest: &FileOut, target: &FileOut) -> Result<Option<String>, PublishError> {
        if target.content_hash == latest.content_hash {
            return Ok(None);
        }
        let release = self.client.release(&latest.id).await?;
        let names = release.map(|release| release.unpaced).filter(|names| !names.is_empty());
        Ok(names.map(|names| format!("too old to take turns, so they restart together: {}", names.join(", "))))
    }
}
