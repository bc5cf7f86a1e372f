//! Fills each machine's bitmaps from its standing, so that metrics and conditions need not visit every file.

use grapevine_control::wire::release_status::ReleaseState;
use roaring::RoaringBitmap;
use shared::ids::PeerId;
use shared::wire::fleet::RolloutState;
use shared::wire::status::{Phase, Revision};

use crate::machine::{Machine, Standings};
use crate::roster::Roster;
use crate::standing::{Facts, Standing};

impl Standings {
    fn without(&self, positions: &RoaringBitmap) -> Self {
        Self {
            unfinished: &self.unfinished - positions,
            skipped: &self.skipped - positions,
            failed: &self.failed - positions,
            ahead: &self.ahead - positions,
        }
    }

    /// Puts `positions`, which are in no bitmap yet, into those that `standing` belongs to.
    fn add(&mut self, standing: Standing, positions: &RoaringBitmap) {
        match standing.delivery {
            RolloutState::Done => {}
            RolloutState::Skipped => self.skipped |= positions,
            _ => self.unfinished |= positions,
        }
        if standing.release == ReleaseState::Failed || standing.delivery == RolloutState::Failed {
            self.failed |= positions;
        }
    }
}

impl Roster {
    /// Call it before reading the standings of any machine.
    pub(super) fn refresh_standings(&mut self) {
        let changed = std::mem::take(&mut self.index.changed);
        let stale = std::mem::take(&mut self.stale);
        if changed.is_empty() && stale.is_empty() {
            return;
        }
        let all = self.index.live() | &self.index.deleted;
        let due = self.machines.iter().filter(|(id, _)| !changed.is_empty() || stale.contains(id));
        let refresh = |(id, machine): (&PeerId, &Machine)| {
            let standings = if stale.contains(id) {
                self.assess(machine, &all, Standings::default())
            } else {
                self.assess(machine, &changed, machine.standings.without(&changed))
            };
            (*id, standings)
        };
        for (id, standings) in due.map(refresh).collect::<Vec<_>>() {
            self.machines.entry(id).and_modify(|machine| machine.standings = standings);
        }
    }

    /// Adds the positions in `scope`. Most have no facts but their phase, so one standing serves all that are in it.
    fn assess(&self, machine: &Machine, scope: &RoaringBitmap, mut standings: Standings) -> Standings {
        let mut unreported = self.index.live() & scope;
        let special = self.special_positions(machine) & &unreported;
        for position in &special {
            if let Some(update) = self.index.latest_at(position) {
                standings.add(self.delivery_of_update(update).standing(machine), &[position].into());
                standings.ahead.extend(machine.is_ahead_of(update).then_some(position));
            }
        }
        let common = machine.facts();
        unreported -= special;
        for (phase, positions) in machine.files.by_phase() {
            let standing = Facts { phase: Some(phase), ..common }.standing();
            standings.add(standing, &(positions & &unreported));
            unreported -= positions;
            if standing.release == ReleaseState::Failed {
                standings.failed |= positions & &self.index.deleted & scope;
            }
        }
        if machine.filter.is_some() {
            let is_selected = |position: &u32| {
                self.index.latest_at(*position).is_some_and(|it| machine.selects(it.owner.as_ref(), &it.name))
            };
            let unselected = unreported.iter().filter(|position| !is_selected(position)).collect();
            standings.add(Facts { is_unselected: true, ..common }.standing(), &unselected);
            unreported -= unselected;
        }
        standings.add(common.standing(), &unreported);
        standings
    }

    /// Returns the latest versions about which more is known than their phase on `machine`.
    fn special_positions(&self, machine: &Machine) -> RoaringBitmap {
        // A machine that may not read a file reports it as skipped.
        let mut special = self.index.confidential.clone();
        for (_, finished) in machine.files.by_phase().filter(|(phase, _)| matches!(phase, Phase::Done | Phase::Skipped))
        {
            special -= finished;
        }
        special |= &self.index.contested;
        special.extend(machine.info.deployments.iter().flat_map(|key| self.index.named(*key)));
        let ahead = machine.files.unindexed_files().filter_map(|file| self.index.latest(file));
        special.extend(ahead.filter_map(|it| self.index.position(&it.file, Revision::of(it))));
        special
    }
}
