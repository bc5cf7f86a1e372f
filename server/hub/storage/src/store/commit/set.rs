//! Commits the members of a set in one transaction.

use std::collections::BTreeMap;

use grapevine_base::names::name_key;
use grapevine_control::wire::set::{Companion, Tie};
use shared::ids::Version;

use crate::sql::{Sql, params, to_column};
use crate::store::catalogue::Committed;
use crate::store::commit::operation::Member;
use crate::store::commit::plan::{Plan, Step, Terms};
use crate::store::commit::{
    CommitError, Content, Effect, Outcome, Request, Source, Staging, idempotency, next_rollout,
};
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;
use crate::store::{Store, StoreInner, orders, parked, policies, rollouts};

/// A member whose file is locked.
struct Planned {
    request: Request,
    fingerprint: [u8; 32],
    latest: FileRecord,
    source: Source,
    plan: Plan,
}

impl Planned {
    fn is_changing(&self) -> bool {
        !matches!(self.plan.step, Step::Keep(_) | Step::Repeat(_))
    }

    /// Unchanged content is left out of the set only if every machine runs it.
    ///
    /// Suppose that a new key was published alone, and has failed beside the old certificate. The set that brings the new
    /// certificate must bring the key again.
    fn include_if_lagging(&mut self, sql: &dyn Sql) -> Result<(), StoreError> {
        let Self { request, latest, source, .. } = &*self;
        let select = "SELECT count(*) FROM live_versions WHERE file = ?1 AND version <> ?2";
        if self.is_changing()
            || sql.scalar::<i64>(select, params![latest.id.as_str(), to_column(latest.version.0)])? == 0
        {
            return Ok(());
        }

        let open = rollouts::load(sql, &latest.id)?
            .filter(|it| it.is_open() && it.candidate.update.content == Some(source.hash()));
        let policy = policies::load(sql, &latest.id)?.or_else(|| request.default_policy.clone());
        self.plan.step = match (request.staging, open, policy) {
            (Staging::Bypass | Staging::Paced, ..) | (_, None, None) => Step::Update(latest.clone()),
            (_, Some(open), _) => Step::Join(latest.clone(), Box::new(open)),
            (_, None, Some(policy)) => Step::Stage(latest.clone(), Terms { policy, id: 0, set: Vec::new() }),
        };
        Ok(())
    }
}

impl Store {
    /// Like [`Self::commit`], for stored contents of different, existing files. Percentages in their policies refer to
    /// `machines`.
    pub async fn commit_set(
        &self,
        members: Vec<(Request, Content)>,
        machines: usize,
    ) -> Result<Vec<Outcome>, CommitError> {
        let committed = self.change(None, move |inner, sql| {
            // Every transaction that locks several files takes this first, so that their order does not matter.
            sql.lock(format_args!("turns"))?;
            match replay(sql, &members)? {
                Some(outcomes) => Ok(Committed::unchanged(outcomes)),
                None => inner.commit_set(sql, members, machines),
            }
        });
        self.inner.announcing(committed).await
    }
}

fn replay(sql: &dyn Sql, members: &[(Request, Content)]) -> Result<Option<Vec<Outcome>>, StoreError> {
    let mut outcomes = Vec::new();
    for (request, content) in members {
        let Some(key) = &request.key else { return Ok(None) };
        let fingerprint = idempotency::fingerprint(request, Some(content));
        outcomes.extend(idempotency::replay(sql, &request.user, key, Some(fingerprint))?);
    }
    match outcomes.len() {
        0 => Ok(None),
        count if count == members.len() => Ok(Some(outcomes)),
        _ => Err(StoreError::KeyReused),
    }
}

impl StoreInner {
    fn commit_set(
        &self,
        sql: &dyn Sql,
        members: Vec<(Request, Content)>,
        machines: usize,
    ) -> Result<Committed<Vec<Outcome>>, CommitError> {
        let mut committed = Committed::unchanged(());
        let mut planned = Vec::new();
        let mut missing = BTreeMap::new();
        for (request, content) in members {
            let fingerprint = idempotency::fingerprint(&request, Some(&content));
            let (latest, released) = self.lock_target(sql, &request)?;
            let latest = latest.ok_or(StoreError::NotFound)?;
            let source = match Source::of(sql, content, Some(&latest)) {
                Err(CommitError::NotKept(name)) => {
                    missing.insert(latest.id, name);
                    continue;
                }
                source => source?,
            };
            let plan = self.plan(sql, &request, Some(latest.clone()), Some(source.hash()), None)?;
            source.check_shape(&request, Some(&latest))?;
            committed = committed.releasing(released);
            planned.push(Planned { request, fingerprint, latest, source, plan });
        }

        // Suppose that two pushes have each replaced an upload of the other. The one that has kept the oldest file's goes on.
        if let Some((file, name)) = missing.pop_first() {
            let has_lead = planned.iter().any(|it| it.latest.id < file);
            return Err(if has_lead { CommitError::Displaced(name) } else { CommitError::NotKept(name) });
        }

        // A fix of one member may well need the withdrawn content of another.
        if let Some(first) = planned.iter().find(|it| it.is_changing()) {
            if planned.iter().all(|it| !it.is_changing() || it.plan.withdrawn.is_some()) {
                first.plan.refuse_withdrawn()?;
            }
            planned.iter_mut().try_for_each(|member| member.include_if_lagging(sql))?;
        }
        unite(sql, planned.iter_mut().filter(|it| it.is_changing()).collect(), machines)?;

        let mut members = Vec::new();
        let mut outcomes = Vec::new();
        for Planned { request, fingerprint, latest, source, plan } in planned {
            let is_parked = parked::load(sql, &latest.id)?.is_some_and(|it| it.content == Some(source.hash()));
            members.push(Member::of(sql, &request, Some(&latest), &source, &plan)?);
            let applied = self.apply(sql, &request, Some(latest), source, plan)?;
            if is_parked {
                // A version or a candidate has the blob now.
                parked::release(sql, &applied.value().file.id)?;
            }
            request.key.iter().try_for_each(|key| idempotency::record(sql, key, fingerprint, applied.value()))?;
            committed = committed.and(applied.map(|outcome| outcomes.push(outcome)));
        }

        let published = outcomes.iter().filter(|it| it.effect == Effect::Updated);
        orders::add_set(sql, &published.map(|it| tie_to(&it.file, it.file.version)).collect::<Vec<_>>())?;

        let operation = self.record_release(sql, &members.into_iter().zip(&outcomes).collect::<Vec<_>>())?;
        Ok(committed.map(|()| outcomes.into_iter().map(|outcome| Outcome { operation, ..outcome }).collect()))
    }
}

/// Names each member in the notes of the others, and gives them one rollout under the strictest of their policies.
fn unite(sql: &dyn Sql, mut members: Vec<&mut Planned>, machines: usize) -> Result<(), CommitError> {
    let mut set = Vec::new();
    let mut companions = Vec::new();
    let mut id = 0;
    for Planned { latest, .. } in &members {
        let version = latest.version.next().ok_or(StoreError::NoMoreVersions)?;
        set.push(tie_to(latest, version));
        companions.push(Companion { name: format!("{}/{}", latest.owner, latest.name), version: version.0 });
        id = id.max(next_rollout(sql, &latest.id)?);
    }
    for (position, member) in members.iter_mut().enumerate() {
        member.request.note.with.clone_from(&companions);
        member.request.note.with.remove(position);
    }
    if set.len() == 1 {
        set.clear();
    }

    let is_same = |other: &[Tie]| other.len() == set.len() && other.iter().all(|member| set.contains(member));
    let is_repeat = members.iter().all(|it| matches!(&it.plan.step, Step::Join(_, open) if is_same(&open.set)));
    if is_repeat || members.iter().all(|it| matches!(it.plan.step, Step::Update(_))) {
        return Ok(());
    }

    let policies = members.iter().map(|member| match &member.plan.step {
        Step::Stage(_, terms) => Some(terms.policy.clone()),
        Step::Join(_, open) => Some(open.policy.clone()),
        Step::Create(..) | Step::Update(_) | Step::Keep(_) | Step::Repeat(_) => None,
    });
    let policy = policies.reduce(|one, other| Some(one?.strictest(other?, machines))).flatten();
    let terms = Terms { policy: policy.ok_or(CommitError::Uneven)?, id, set };
    for member in members {
        member.plan.step = Step::Stage(member.latest.clone(), terms.clone());
    }
    Ok(())
}

fn tie_to(file: &FileRecord, version: Version) -> Tie {
    Tie { name: name_key(&file.owner, &file.name), file: file.id.clone(), version }
}
