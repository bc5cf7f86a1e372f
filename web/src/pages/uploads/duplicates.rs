//! Finds uploads whose names already exist and applies the user's choice to them.

use dashboard::api::RestError;
use dashboard::model::upload::UploadPhase;
use grapevine_control::secrets::has_secret_name;
use leptos::prelude::*;
use shared::wire::rest::FileOut;

use super::{Job, Uploads, next_version};
use crate::components::file_row::is_directory;
use crate::rest::upload::Target;
use crate::{folder, rest, tasks};

/// The user's choice for uploads whose names already exist.
#[derive(Clone, Copy)]
pub(super) enum NameChoice {
    NewVersion,
    KeepBoth,
    Skip,
}

enum Lookup {
    /// The upload would be deployed, replace a directory or expose something private.
    Review,
    /// A new file would have the same name as this one.
    Existing(Box<FileOut>),
    Clear,
}

impl Uploads {
    /// Looks up the next unchecked name. An upload waits for active ones with the same name, whose files it must find.
    pub(super) fn check_next_name(self) {
        if self.is_checking_name.get_value() || self.session().stale.get_untracked() {
            return;
        }
        let next = self.jobs.with_value(|jobs| {
            let active = || jobs.iter().filter(|(_, job)| !job.phase.with_untracked(UploadPhase::is_over));
            let is_blocked = |job: &Job| active().any(|(_, other)| !other.needs_name_check && other.name == job.name);
            active().find(|(_, job)| job.needs_name_check && !is_blocked(job)).map(|(id, job)| (*id, job.clone()))
        });
        let Some((id, job)) = next else { return };
        self.is_checking_name.set_value(true);
        tasks::spawn(async move {
            let found = look_up(&job).await;
            self.is_checking_name.set_value(false);
            if !job.phase.with_untracked(UploadPhase::is_over) {
                match found {
                    Ok(Lookup::Review) => {
                        self.dismiss(id);
                        self.hold_for_review(job);
                    }
                    Ok(Lookup::Existing(existing)) => self.name_checked(id, job, Some(*existing)),
                    Ok(Lookup::Clear) => self.name_checked(id, job, None),
                    // The request has already backed off. The upload stays queued.
                    Err(RestError::Unreachable) => {}
                    Err(error) => self.fail(id, &error),
                }
            }
            self.start_next();
        });
    }

    fn name_checked(self, id: u32, job: Job, existing: Option<FileOut>) {
        self.jobs.update_value(|jobs| drop(jobs.insert(id, Job { needs_name_check: false, ..job })));
        let Some(existing) = existing else { return self.enqueue(id) };
        if !self.is_tray_shown() {
            self.session().say(format!("{} already exists. Open Files to upload a new version.", existing.filename));
        }
        self.list.update(|list| list.retain(|item| item.id != id));
        self.duplicates.update(|duplicates| duplicates.push((id, existing)));
    }

    /// Applies `choice` to all uploads that await one.
    pub(super) fn resolve_duplicates(self, choice: NameChoice) {
        for (id, existing) in self.duplicates.try_update(std::mem::take).unwrap_or_default() {
            let Some(job) = self.job(id) else { continue };
            self.dismiss(id);
            match choice {
                NameChoice::NewVersion => self.add_job(Job { target: next_version(&existing), ..job }),
                NameChoice::KeepBoth => self.add_job(job),
                NameChoice::Skip => self.start_next(),
            }
        }
    }
}

async fn look_up(job: &Job) -> Result<Lookup, RestError> {
    /// Unprocessable Content: not every file name is a valid name.
    const INVALID: u16 = 422;
    let is_deployed = match rest::fleet::deployers::<serde::de::IgnoredAny>(&job.user, &job.name).await {
        Err(RestError::Refused { status: INVALID, .. }) => false,
        machines => !machines?.is_empty(),
    };
    // A folder's entries have been searched one by one.
    let is_secret = job.folder.is_none() && folder::secret(&job.file, &job.name).await?.is_some();
    let is_sensitive = is_deployed || is_secret || has_secret_name(&job.name);
    let named = async || rest::files::find_named(&job.user, &job.name).await;
    Ok(match &job.target {
        // Of several files with one name, machines deploy only the one to which the name refers.
        Target::Replace { id, .. } if is_sensitive && named().await?.is_some_and(|it| it.id == *id) => Lookup::Review,
        Target::Replace { id, .. } if is_directory(&rest::files::metadata(&job.user, id).await?) => Lookup::Review,
        Target::Replace { .. } => Lookup::Clear,
        _ if is_sensitive => Lookup::Review,
        Target::Publish { .. } => named().await?.map_or(Lookup::Clear, |_| Lookup::Review),
        Target::New { .. } => match rest::files::find_owned(&job.user, &job.name).await? {
            Some(file) if is_directory(&file) => Lookup::Review,
            Some(file) => Lookup::Existing(Box::new(file)),
            None => Lookup::Clear,
        },
    })
}
