//! Decides whether the servers have granted the open request, and what to do while they are silent.

use crate::deploy::sequence::planner::{Answer, Duty, Id, Permit, Request};

#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub(crate) request: Request,
    /// The latest grant with the request's number.
    pub(crate) grant: Option<Grant>,
    /// What the servers have said about each name of the request.
    pub(crate) names: Vec<Name>,
    /// Whether a server relies on the machine to wait for its slot.
    pub(crate) is_counted: bool,
    /// Whether no server has been heard for longer than it takes to repeat its answer.
    pub(crate) is_silent: bool,
    /// Whether a machine that no server counts has waited for its whole delay.
    pub(crate) may_fall_back: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub(crate) names: Vec<Id>,
    pub(crate) soak_ms: Option<u64>,
}

/// Up to Grapevine 0.5.0, a server answers for one name at a time.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, not states")]
pub(crate) struct Name {
    pub(crate) id: Id,
    pub(crate) is_granted: bool,
    /// Whether a server has spoken about it since the request.
    pub(crate) has_heard: bool,
    /// Whether a server has ever told it of a policy.
    pub(crate) has_policy: bool,
    /// Whether its delay is endless, with which such a server marks a halt.
    pub(crate) is_halted: bool,
}

pub(crate) fn answer(facts: Facts) -> Answer {
    let granted = match facts.grant.clone().or_else(|| facts.grant_of_older_server()) {
        Some(Grant { names, soak_ms }) => Some((names, Permit::Turn { soak_ms })),
        None => facts.may_fall_back.then(|| (facts.request.names(), Permit::Fallback)),
    };
    match granted {
        Some((names, permit)) => Answer::Granted { asked: facts.request, names, permit },
        None if facts.is_silent => Answer::Silence,
        None => Answer::Pending,
    }
}

impl Facts {
    /// A turn for one name covers all that are not halted.
    ///
    /// Grapevine 0.4.0 has no turn for a name without its own policy. The peers of 0.4.0 and 0.5.0 remove a service without a
    /// turn, so under their servers this one does too.
    fn grant_of_older_server(&self) -> Option<Grant> {
        let is_removal = self.request.moves().iter().any(|it| it.duty == Some(Duty::Stop));
        let is_waived = |name: &Name| (is_removal || !name.has_policy) && name.has_heard && !self.is_counted;
        let has_turn = self.names.iter().any(|name| name.is_granted);

        let is_covered = |name: &&Name| name.is_granted || is_waived(name) || (has_turn && !name.is_halted);
        let names: Vec<_> = self.names.iter().filter(is_covered).map(|name| name.id).collect();
        (!names.is_empty()).then_some(Grant { names, soak_ms: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::sequence::planner::Move;

    const CODE: Name = Name { id: Id(0), is_granted: false, has_heard: true, has_policy: true, is_halted: false };
    const ENV: Name = Name { id: Id(1), ..CODE };
    const TURN: Permit = Permit::Turn { soak_ms: None };

    fn asking(names: &[Name], duty: Option<Duty>) -> Facts {
        let request = Request::Change(names.iter().map(|name| Move { id: name.id, duty }).collect());
        Facts { request, grant: None, names: names.to_vec(), is_counted: false, is_silent: false, may_fall_back: false }
    }

    fn granted(facts: &Facts, names: &[Name], permit: Permit) -> Answer {
        Answer::Granted { asked: facts.request.clone(), names: names.iter().map(|name| name.id).collect(), permit }
    }

    #[test]
    fn grant_has_its_own_names_and_soak() {
        let grant = Some(Grant { names: vec![ENV.id], soak_ms: Some(5) });
        let facts = Facts { grant, may_fall_back: true, ..asking(&[Name { is_granted: true, ..CODE }, ENV], None) };
        assert_eq!(answer(facts.clone()), granted(&facts, &[ENV], Permit::Turn { soak_ms: Some(5) }));
    }

    #[test]
    fn silence_is_reported_before_the_machine_proceeds_without_a_server() {
        let waiting = asking(&[CODE, ENV], None);
        for (is_silent, may_fall_back, expected) in [
            (false, false, Answer::Pending),
            (true, false, Answer::Silence),
            (true, true, granted(&waiting, &[CODE, ENV], Permit::Fallback)),
        ] {
            assert_eq!(answer(Facts { is_silent, may_fall_back, ..waiting.clone() }), expected);
        }
    }

    #[test]
    fn older_server_grants_or_waives_a_turn_name_by_name() {
        let with_turn = Name { is_granted: true, is_halted: true, ..CODE };
        let without_policy = Name { has_policy: false, ..CODE };
        for (facts, names) in [
            (asking(&[with_turn, ENV], None), vec![CODE, ENV]),
            (asking(&[with_turn, Name { is_halted: true, ..ENV }], None), vec![CODE]),
            (asking(&[without_policy, ENV], None), vec![CODE]),
            (asking(&[Name { has_heard: false, ..without_policy }], None), vec![]),
            (asking(&[CODE], Some(Duty::Stop)), vec![CODE]),
            (Facts { is_counted: true, ..asking(&[CODE], Some(Duty::Stop)) }, vec![]),
        ] {
            let expected = if names.is_empty() { Answer::Pending } else { granted(&facts, &names, TURN) };
            assert_eq!(answer(facts.clone()), expected, "{facts:?}");
        }
    }
}
