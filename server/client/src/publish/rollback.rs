//! `grapevine rollback`: gets the server's plan, describes it and carries it out.

use grapevine_base::hint::Hint;
use grapevine_base::names::{Name, QualifiedName};
use grapevine_control::rollout::last_good::judge;
use grapevine_control::rollout::rollback::{self, Candidate, Facts, Goal};
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::rollback::{RollbackAction, RollbackMember, RollbackPlan};
use reqwest::StatusCode;
use shared::format::{listed, printable};
use shared::wire::rest::FileOut;

use crate::client::names::Restore;
use crate::error::ClientError;
use crate::publish::commit::Commit;
use crate::publish::error::PublishError;
use crate::publish::{Session, warn};

/// Number of newest versions among which `rollback` looks for its default target.
const MAX_DEPTH: usize = 500;

/// A plan that changes, joins or reports something.
#[derive(Debug)]
pub struct Planned {
    pub plan: RollbackPlan,
    name: Name,
    goal: Goal,
    /// The version `plan.latest`.
    latest: FileOut,
}

impl Planned {
    fn hint(&self) -> Hint {
        Hint::for_name("rollback", &self.latest.owner_id, &self.latest.filename)
    }

    /// Says what the command does. A discard and a join also say what stays, and how to leave that.
    pub fn describe(&self) -> String {
        let RollbackPlan { action, latest, from, to, can_go_further, with, services, .. } = &self.plan;
        let name = &self.name;
        let further = if *can_go_further && from > latest {
            format!("; to leave v{latest} too, run {}", self.hint().flag("from", latest))
        } else {
            String::new()
        };
        let others: Vec<_> = with.iter().map(|it| it.name.clone()).collect();

        printable(&match action {
            RollbackAction::Publish if to == latest => {
                format!("{name} stays on v{latest}; machines where it has failed try it again")
            }
            RollbackAction::Publish => {
                let used = if services.is_empty() { String::new() } else { format!(" (used by {})", listed(services)) };
                let others = with.iter().map(RollbackMember::describe);
                let text = others
                    .fold(format!("rolling {name} back from v{from} to v{to}{used}"), |text, it| text + "; " + &it);
                if self.goal == Goal::Latest {
                    format!("{text}; to repeat or hurry this, add --from {from}")
                } else {
                    text
                }
            }
            RollbackAction::Discard if others.is_empty() => {
                format!("discarding the candidate v{from} of {name}; the machines stay on v{latest}{further}")
            }
            RollbackAction::Discard => format!(
                "discarding the candidates of {name} and {}; the machines stay on {name} v{latest}{further}",
                others.join(", ")
            ),
            RollbackAction::Join if from > latest => {
                format!(
                    "the candidate v{from} of {name} is already discarded; the machines return to v{latest}{further}"
                )
            }
            RollbackAction::Join => format!("{name} is already rolled back from v{from} to v{to}, as v{latest}"),
            _ => format!("{name} was already rolled back from v{from} to v{to}, and has changed again since"),
        })
    }

    /// Returns the question to ask before a doubtful plan. It names the other choice.
    pub fn question(&self) -> Option<String> {
        let RollbackPlan { latest, to, skipped, with, .. } = &self.plan;
        let others: String = with.iter().map(|it| it.describe() + ". ").collect();
        let otherwise = match skipped.first() {
            Some(newest) => {
                format!("To return to v{} instead, run {}.", newest.version, self.hint().flag("to", newest.version))
            }
            None => format!("To keep v{latest}, answer no."),
        };
        self.plan
            .is_doubtful()
            .then(|| format!("{others}{otherwise}\nReplace {} v{latest} with the content of v{to}?", self.name))
    }
}

impl Session {
    /// Prints the plan's warnings. Fails if there is nothing to return to.
    pub async fn plan_rollback(&self, name: &Name, goal: Goal) -> Result<Planned, PublishError> {
        let mut latest = match self.latest(name).await {
            Err(missing @ PublishError::Refused(_)) => return Err(self.explain_service(name).await.unwrap_or(missing)),
            found => found?,
        };
        if let Goal::To(version) = goal {
            self.version(name, &latest, version).await?;
        }

        let mut plan = match self.retry().run(async || self.client.rollback_plan(&latest.id, goal).await).await? {
            Some(plan) => plan,
            None => self.plan_for_older_server(&latest, goal).await?,
        };
        if plan.latest != latest.version {
            latest = self.version(name, &latest, plan.latest).await?;
        }
        if matches!(goal, Goal::To(_)) {
            plan.with.clear();
        }
        plan.warnings().iter().for_each(|warning| warn(warning));

        let history = self.history_hint(name);
        let problem = match plan.action {
            RollbackAction::Publish | RollbackAction::Discard | RollbackAction::Join | RollbackAction::Past => {
                return Ok(Planned { plan, name: name.clone(), goal, latest });
            }
            RollbackAction::NoEarlierVersion => "has no earlier version whose content is retained".to_owned(),
            RollbackAction::NoGoodVersion => {
                format!("has no earlier version that is known to be good; see {history}, and pass --to")
            }
            RollbackAction::NotCurrent if plan.from > plan.latest => format!("has no v{}; see {history}", plan.from),
            RollbackAction::NotCurrent => {
                format!("has changed since v{}, so nothing was rolled back; see {history}", plan.from)
            }
        };
        Err(PublishError::Refused(format!("{name} {problem}")))
    }

    /// Carries out a plan. Fails if the name has changed since, unless by the same rollback.
    pub async fn restore(&self, planned: &Planned, is_now: bool) -> Result<PublishOut, PublishError> {
        let result = self.send_rollback(planned, is_now).await;
        let Err(PublishError::Client(ClientError::Rejected { status: StatusCode::PRECONDITION_FAILED, .. })) = result
        else {
            return result;
        };

        // Two operators may have typed the same command.
        match self.plan_rollback(&planned.name, Goal::From(planned.plan.from)).await {
            Ok(again) if again.plan.action == RollbackAction::Join && again.plan.to == planned.plan.to => {
                self.send_rollback(&again, is_now).await
            }
            Ok(_) | Err(_) => result,
        }
    }

    async fn send_rollback(&self, planned: &Planned, is_now: bool) -> Result<PublishOut, PublishError> {
        let Planned { plan, name, goal, latest } = planned;
        let unchanged = |file, with| PublishOut { file, changed: false, stages: None, with };
        let mut joined = Vec::new();
        for member in plan.with.iter().filter(|_| plan.action == RollbackAction::Join) {
            let Ok(QualifiedName { owner, name }) = member.name.parse() else { continue };
            let client = self.client.acting_for(Some(owner));
            let file = self.retry().run(async || client.named(&name).await).await?;
            joined.extend(file.map(|file| unchanged(file, Vec::new())));
        }
        // A request without `now` would end the hurry of an earlier one.
        if plan.action == RollbackAction::Past || (plan.action == RollbackAction::Join && !is_now) {
            return Ok(unchanged(latest.clone(), joined));
        }

        let target = self.version(name, latest, plan.version()).await?;
        if !is_now && let Ok(Some(note)) = self.unpaced(latest, &target).await {
            warn(&note);
        }

        let commit = Commit::new(self, name, Some(latest)).await?;
        let options =
            Restore { is_now, is_alone: matches!(goal, Goal::To(_)), if_changed_at: plan.changed_at.as_deref() };
        let restore = async || self.client.restore(latest, target.version, options, &commit.id).await;
        let mut published = commit.run(&target.content_hash, restore).await?;
        published.with.extend(joined);
        Ok(published)
    }

    /// Servers up to Grapevine 0.6.0 do not say whether a rollback has finished, so only `--from` joins one.
    async fn plan_for_older_server(&self, latest: &FileOut, goal: Goal) -> Result<RollbackPlan, PublishError> {
        let mut history = self.retry().run(async || self.client.versions(&latest.id, MAX_DEPTH).await).await?;
        history.retain(|version| version.file.version <= latest.version);
        // Servers up to Grapevine 0.3.0 give none.
        if history.iter().all(|version| version.last_good.is_none()) {
            judge(&mut history, |_| 0);
        }

        let stages = self.retry().run(async || self.client.stages(&latest.id).await).await?;
        let candidate = match stages.filter(|it| it.would_replace(latest.version)) {
            Some(stages) if stages.is_open() => Candidate::Open,
            Some(_) => Candidate::Aborted,
            None => Candidate::None,
        };
        let mut plan =
            rollback::plan(Facts { history: &history, candidate, is_reverting: false, is_spreading: false }, goal);
        if plan.action == RollbackAction::Discard
            && let Ok(Some(release)) = self.client.release(&latest.id).await
        {
            plan.with = release.note.with.iter().map(RollbackMember::before).collect();
        }
        Ok(plan)
    }

    /// Lists the commands for a service's names. It chooses none, because a name may belong to many other services.
    async fn explain_service(&self, name: &Name) -> Option<PublishError> {
        let service = self.client.service(name.as_str()).await.ok()?;
        let published = service.names.iter().filter(|it| it.version.is_some());
        let names = published.filter_map(|it| it.name.parse::<QualifiedName>().ok());
        let commands = names.map(|it| Hint::for_name("rollback", it.owner.as_str(), it.name.as_str()).to_string());
        let commands = commands.reduce(|earlier, next| format!("{earlier} or {next}"))?;
        Some(PublishError::Refused(format!("{name} is a service; to roll back one of its artifacts, run {commands}")))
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
