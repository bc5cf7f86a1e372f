//! Decides whether the servers have granted the open request, and what to do while they are silent.

use crate::deploy::sequence::planner::{Answer, Id, Permit, Request};

#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub(crate) request: Request,
    /// The latest grant with the request's number.
    pub(crate) grant: Option<Grant>,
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

pub(crate) fn answer(facts: Facts) -> Answer {
    let granted = match facts.grant {
        Some(Grant { names, soak_ms }) => Some((names, Permit::Turn { soak_ms })),
        None => facts.may_fall_back.then(|| (facts.request.names(), Permit::Fallback)),
    };
    match granted {
        Some((names, permit)) => Answer::Granted { asked: facts.request, names, permit },
        None if facts.is_silent => Answer::Silence,
        None => Answer::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::sequence::planner::Move;

    const CODE: Id = Id(0);
    const ENV: Id = Id(1);

    fn asking() -> Facts {
        let request = Request::Change([CODE, ENV].into_iter().map(Move::deploy).collect());
        Facts { request, grant: None, is_silent: false, may_fall_back: false }
    }

    fn granted(facts: &Facts, names: &[Id], permit: Permit) -> Answer {
        Answer::Granted { asked: facts.request.clone(), names: names.to_vec(), permit }
    }

    #[test]
    fn grant_has_its_own_names_and_soak() {
        let grant = Some(Grant { names: vec![ENV], soak_ms: Some(5) });
        let facts = Facts { grant, may_fall_back: true, ..asking() };
        assert_eq!(answer(facts.clone()), granted(&facts, &[ENV], Permit::Turn { soak_ms: Some(5) }));
    }

    #[test]
    fn silence_is_reported_before_the_machine_proceeds_without_a_server() {
        let waiting = asking();
        for (is_silent, may_fall_back, expected) in [
            (false, false, Answer::Pending),
            (true, false, Answer::Silence),
            (true, true, granted(&waiting, &[CODE, ENV], Permit::Fallback)),
        ] {
            assert_eq!(answer(Facts { is_silent, may_fall_back, ..waiting.clone() }), expected);
        }
    }
}
