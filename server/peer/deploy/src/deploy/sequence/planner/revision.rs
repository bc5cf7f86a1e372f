//! Chooses the releases of a change. Every list of moves here is in the order of its IDs.

use std::collections::BTreeSet;

use crate::deploy::sequence::planner::situation::{Action, Id, Move, Name, Origin, Partner, Situation, Want};

/// Selects some names of the group.
type Filter<'a> = &'a dyn Fn(&Name) -> bool;

pub(super) fn action_of(moves: &[Move], id: Id) -> Option<Action> {
    Some(moves.get(moves.binary_search_by_key(&id, |it| it.id).ok()?)?.action)
}

fn goes_back(moves: &[Move], id: Id) -> bool {
    action_of(moves, id).is_some_and(Action::goes_back)
}

impl Situation {
    /// Returns the fewest names that can be linked before the service has all. Any later name may start it, so a set stays whole.
    pub(super) fn early_links(&self) -> Option<Vec<Move>> {
        let is_early = |id: &Id| self.names.get(id.0).is_some_and(|name| name.comes_from(Origin::Early));
        let groups = self.names.iter().filter(|name| is_early(&name.id)).map(|name| self.needed_by(vec![name]));
        let group = groups.filter(|group| group.iter().all(is_early)).min_by_key(BTreeSet::len)?;
        Some(group.into_iter().map(Move::deploy).collect())
    }

    /// Returns these names, and all that their new releases wait for.
    ///
    /// That includes a tied name which must first leave an earlier candidate. Its own turn would wait for the slot of the trial.
    pub(super) fn needed_by<'a>(&'a self, mut unvisited: Vec<&'a Name>) -> BTreeSet<Id> {
        let named = |id: &Id| self.names.get(id.0);
        let mut needed: BTreeSet<_> = unvisited.iter().map(|name| name.id).collect();

        while let Some(name) = unvisited.pop() {
            let Some(Want { after, beside, .. }) = &name.want else { continue };
            let is_leaving = |other: &&Name| {
                other.duty == Some(Action::Withdraw) || name.partners.iter().any(|it| it.id == other.id && it.is_exact)
            };
            let awaited = after.iter().filter_map(named).chain(beside.iter().filter_map(named).filter(is_leaving));
            unvisited.extend(awaited.filter(|other| needed.insert(other.id)));
        }
        needed
    }

    /// Returns the moves to the best revision that changes only names in `scope`.
    ///
    /// That leaves out the versions that have failed. If nothing else is new, it tries once with them, because they may have
    /// failed only for lack of each other. Each service then gets one attempt alone, as it would without a shared command.
    ///
    /// So does a name that a candidate waits for. Suppose that good settings have failed beside bad code, which comes `after`
    /// them. The fix of the code would otherwise never be tried.
    pub(super) fn revision(&self, scope: Filter<'_>) -> Vec<Move> {
        if let Some(name) = self.names.iter().find(|name| name.must_stop() && scope(name)) {
            return vec![Move { id: name.id, action: Action::Stop }];
        }

        let is_new = |moves: &Vec<Move>| moves.iter().any(|it| it.is_deploy());
        let untried = self.moves(scope, &|name| !name.has_failed());
        let mut failed: Vec<_> = self.names.iter().filter(|name| name.has_failed() && scope(name)).collect();
        if is_new(&untried) {
            return untried;
        }

        // Each success makes a new revision, in which a bad service would otherwise be first again.
        failed.sort_by_key(|name| name.rejected.len());
        let mut services = BTreeSet::new();
        let alone = failed.into_iter().flat_map(|single| {
            let service =
                services.insert(single.service).then(|| self.moves(scope, &|it| it.service == single.service));
            service.into_iter().chain(single.is_awaited.then(|| self.moves(scope, &|it| it.id == single.id)))
        });
        let mut attempts = std::iter::once(self.moves(scope, &|_| true)).chain(alone);
        attempts.find(|moves| is_new(moves) && !self.is_rejected(moves)).unwrap_or(untried)
    }

    /// Returns the moves to the wanted releases that `is_chosen` selects, and the duties of the other names.
    pub(super) fn moves(&self, scope: Filter<'_>, is_chosen: Filter<'_>) -> Vec<Move> {
        let chosen = self.names.iter().filter(|name| is_chosen(name) && scope(name));
        let mut taken: Vec<_> = chosen.filter_map(|name| Some((name.id, name.want.as_ref()?))).collect();
        let has_duty = |name: &Name| name.duty.is_some() && scope(name);

        loop {
            while drop_incomplete(&mut taken) {}
            if taken.is_empty() && !self.names.iter().any(has_duty) {
                return Vec::new();
            }

            let part = |name @ &Name { id, .. }: &Name| match taken.binary_search_by_key(&id, |(id, _)| *id) {
                Ok(_) => Some(Move::deploy(id)),
                Err(_) => Some(Move { id, action: name.duty.filter(|_| has_duty(name) || name.joins_any_change())? }),
            };
            let moves = self.with_partners(self.names.iter().filter_map(part).collect());

            // One at a time, because the others may keep their partners without it.
            let loses_partner = |(_, want): &(Id, &Want)| want.beside.iter().any(|id| goes_back(&moves, *id));
            let Some(position) = taken.iter().position(loses_partner) else { return moves };
            taken.remove(position);
        }
    }

    /// Adds the withdrawal of every release that `moves` would leave as half of a set.
    pub(super) fn with_partners(&self, mut moves: Vec<Move>) -> Vec<Move> {
        loop {
            let leaves = |id: Id| action_of(&moves, id).is_some_and(|it| it.goes_back() || it == Action::Deploy);
            let loses = |name: &Name, Partner { id, is_exact }| {
                goes_back(&moves, id) || (leaves(id) && (is_exact || name.duty == Some(Action::Withdraw)))
            };
            let is_stranded = |name: &&Name| !leaves(name.id) && name.partners.iter().any(|it| loses(name, *it));
            let Some(&Name { id, .. }) = self.names.iter().find(is_stranded) else { return moves };

            moves.retain(|it| it.id != id);
            moves.insert(moves.partition_point(|it| it.id < id), Move { id, action: Action::Withdraw });
        }
    }

    /// Another trial is an operator's retry, even if its candidate has failed beside the same versions before.
    fn is_rejected(&self, moves: &[Move]) -> bool {
        let is_new_trial = |it: &Name| {
            let is_candidate = it.comes_from(Origin::Trial) || it.comes_from(Origin::Admission);
            is_candidate && !it.has_failed() && action_of(moves, it.id) == Some(Action::Deploy)
        };
        if self.names.iter().any(is_new_trial) {
            return false;
        }

        let identity = |name: &Name| match action_of(moves, name.id) {
            Some(Action::Deploy) => name.want.as_ref().map_or(0, |want| want.identity),
            Some(Action::Revert | Action::Withdraw) => name.base,
            Some(Action::Reload | Action::Stop) | None => name.current,
        };
        let digest = self.names.iter().map(identity).fold(0, u64::wrapping_add);
        self.names.iter().any(|name| name.rejected.contains(&digest))
    }
}

/// Drops the releases that wait for one which is not taken. Returns whether there were any.
fn drop_incomplete(taken: &mut Vec<(Id, &Want)>) -> bool {
    let ids: BTreeSet<_> = taken.iter().map(|(id, _)| *id).collect();
    // An early version only comes along with the one that starts the service.
    let is_start = taken.iter().any(|(_, want)| want.origin != Origin::Early);
    let awaited: BTreeSet<_> = taken.iter().filter(|_| is_start).flat_map(|(_, want)| &want.after).copied().collect();

    taken.retain(|(id, want)| {
        want.after.iter().all(|it| ids.contains(it)) && (want.origin != Origin::Early || awaited.contains(id))
    });
    taken.len() < ids.len()
}
