//! Grants: the rights of a user on other people's artifacts.

use std::collections::BTreeSet;

use grapevine_base::hint::Hint;
use grapevine_base::name_filter::{FilterError, NameFilter, expand, mistake};
use grapevine_base::unicode::nfc;
use shared::ids::UserId;
use shared::wire::accounts::{Accounts, Grant, Right, UserOut, UserRole};

use crate::accounts::{AccountsError, Location, describe_user};

const MAX_PER_USER: usize = 1000;
const MAX_PATTERN_BYTES: usize = 2048;

#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    #[error(transparent)]
    Syntax(#[from] FilterError),
    #[error("the pattern {0:?} {1}")]
    Mistake(String, &'static str),
    #[error("the pattern {0:?} does not begin with a user; write it as OWNER/NAME, such as 'ci/prod/*'")]
    NoOwner(String),
    #[error("a user has at most {MAX_PER_USER} grants, each with a pattern of at most {MAX_PATTERN_BYTES} bytes")]
    TooLarge,
    #[error("the right {0} cannot be granted; choose operate or publish")]
    Right(Right),
    #[error("{0} has the role {1}, and grants apply only to the role user")]
    Role(UserId, UserRole),
    #[error("{0} has no grant `{1}`; list the grants with {list}", list = Hint::for_accounts("user list"))]
    Absent(UserId, Grant),
}

/// One user's grants, ready to be matched.
#[derive(Debug, Default)]
pub struct Grants {
    stored: Vec<Grant>,
    filters: Vec<(Right, NameFilter)>,
}

impl Grants {
    /// A pattern that cannot be read matches nothing.
    pub fn new(stored: &[Grant]) -> Self {
        let parse = |grant: &Grant| Some((grant.right, NameFilter::parse(&grant.pattern).ok()?));
        Self { stored: stored.to_vec(), filters: stored.iter().filter_map(parse).collect() }
    }

    pub fn stored(&self) -> &[Grant] {
        &self.stored
    }

    /// Returns the highest right on an artifact.
    ///
    /// The publisher of a fleet configuration can run any command on its machines, so only a grant that spells out its
    /// name reaches one. An artifact becomes a fleet configuration when a machine follows it, which may be after the grant.
    pub fn right_on(&self, owner: &UserId, name: &str, is_configuration: impl FnOnce() -> bool) -> Option<Right> {
        // The artifact `shop` of the user `ci/prod` must not pass for the artifact `prod/shop` of `ci`.
        if owner.as_str().contains('/') {
            return None;
        }

        let name = format!("{owner}/{name}");
        let matching: Vec<_> = self.filters.iter().filter(|(_, filter)| filter.matches(&name)).collect();
        let highest = matching.iter().map(|(right, _)| *right).max();
        let spelled_out = matching.iter().filter(|(_, filter)| filter.spells_out(&name)).map(|(right, _)| *right).max();
        if highest > spelled_out && is_configuration() { spelled_out } else { highest }
    }
}

/// Returns the grants that apply to a user. Those of another role than `user` are kept, but have no effect.
pub fn in_effect<'a>(accounts: &'a Accounts, user: &UserId) -> &'a [Grant] {
    match (accounts.users.get(user), accounts.grants.get(user)) {
        (Some(UserRole::User), Some(grants)) => grants,
        _ => &[],
    }
}

/// Returns the users whose artifacts the grants are about.
pub fn owners(grants: &[Grant]) -> BTreeSet<UserId> {
    grants.iter().flat_map(|grant| owners_in(&grant.pattern)).collect()
}

/// Reads the first segment of each alternative of a pattern as a user.
pub(super) fn owners_in(pattern: &str) -> impl Iterator<Item = UserId> {
    expand(pattern).into_iter().flatten().filter_map(|alternative| owner_in(alternative.trim()))
}

fn owner_in(alternative: &str) -> Option<UserId> {
    alternative.split_once('/')?.0.parse().ok()
}

/// Gives a user a right, in place of any other right on the same pattern. Performs blocking I/O.
pub fn grant(at: &(impl Location + ?Sized), user: &UserId, grant: Grant) -> Result<UserOut, AccountsError> {
    let user = user.clone();
    at.change(move |accounts| {
        let role = *accounts.users.get(&user).ok_or_else(|| AccountsError::NoUser(user.clone()))?;
        if role != UserRole::User {
            return Err(GrantError::Role(user, role).into());
        }
        check(accounts, &grant)?;

        let grants = accounts.grants.entry(user.clone()).or_default();
        grants.retain(|earlier| nfc(&earlier.pattern) != nfc(&grant.pattern));
        if grants.len() >= MAX_PER_USER {
            return Err(GrantError::TooLarge.into());
        }
        grants.push(grant);
        Ok(describe_user(accounts, &user, role))
    })
}

/// Takes a grant from a user. Performs blocking I/O.
pub fn revoke(at: &(impl Location + ?Sized), user: &UserId, grant: Grant) -> Result<UserOut, AccountsError> {
    let user = user.clone();
    at.change(move |accounts| {
        let role = *accounts.users.get(&user).ok_or_else(|| AccountsError::NoUser(user.clone()))?;
        let is_meant = |it: &mut Grant| it.right == grant.right && nfc(&it.pattern) == nfc(&grant.pattern);
        if accounts.grants.get_mut(&user).and_then(|grants| grants.extract_if(.., is_meant).next()).is_none() {
            return Err(GrantError::Absent(user, grant).into());
        }

        accounts.grants.retain(|_, grants| !grants.is_empty());
        Ok(describe_user(accounts, &user, role))
    })
}

fn check(accounts: &Accounts, Grant { right, pattern }: &Grant) -> Result<(), GrantError> {
    if !Right::GRANTABLE.contains(right) {
        return Err(GrantError::Right(*right));
    }
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(GrantError::TooLarge);
    }
    NameFilter::parse(pattern)?;

    for alternative in expand(pattern)? {
        let alternative = alternative.trim();
        if let Some(reason) = mistake(alternative) {
            return Err(GrantError::Mistake(alternative.to_owned(), reason));
        }
        // A removed user still owns artifacts.
        if !owner_in(alternative)
            .is_some_and(|owner| accounts.users.contains_key(&owner) || accounts.removed.contains(&owner))
        {
            return Err(GrantError::NoOwner(alternative.to_owned()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::{add_user, change_role, load, remove_user};

    fn user(name: &str) -> UserId {
        name.parse().unwrap()
    }

    fn of(right: Right, pattern: &str) -> Grant {
        Grant { right, pattern: pattern.to_owned() }
    }

    fn team() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, role) in [("ann", UserRole::Admin), ("ci", UserRole::User), ("bob", UserRole::User)] {
            add_user(dir.path(), &user(name), role, false).unwrap();
        }
        dir
    }

    #[test]
    fn highest_matching_right_counts() {
        let grants = Grants::new(&[of(Right::Operate, "ci/*"), of(Right::Publish, "ci/{staging,test}/*")]);
        let right = |owner, name| grants.right_on(&user(owner), name, || false);
        assert_eq!(right("ci", "prod/shop"), Some(Right::Operate));
        assert_eq!(right("ci", "test/shop"), Some(Right::Publish));
        assert_eq!(right("ann", "test/shop"), None);
        assert_eq!(right("ci/test", "shop"), None);
    }

    #[test]
    fn only_a_spelled_out_name_reaches_a_fleet_configuration() {
        let right = |grants: &[Grant]| Grants::new(grants).right_on(&user("ci"), "fleet", || true);
        for wildcard in ["ci/*", "ci/fleet*", "ci/flee?", "ci/[f]leet", "ci/**", "ci/{shop,fl*}"] {
            assert_eq!(right(&[of(Right::Publish, wildcard)]), None, "{wildcard}");
        }
        assert_eq!(right(&[of(Right::Publish, "ci/{shop,fleet}")]), Some(Right::Publish));
        assert_eq!(right(&[of(Right::Publish, "ci/*"), of(Right::Operate, "ci/fleet")]), Some(Right::Operate));
    }

    #[test]
    fn every_alternative_names_an_owner() {
        let grants = [of(Right::Operate, "ci/{a,b}/*"), of(Right::Publish, "{ann,bob}/site")];
        assert_eq!(owners(&grants), ["ann", "bob", "ci"].map(user).into());
    }

    #[test]
    fn pattern_must_begin_with_a_user() {
        let dir = team();
        for pattern in ["*", "*/shop", "prod/*", "shop", "ci", "ci/", "ci/a,b", "{ci,nobody}/x", "!ci/x", "ci/[", ""] {
            let refused = grant(dir.path(), &user("bob"), of(Right::Operate, pattern));
            assert!(matches!(refused, Err(AccountsError::Grant(_))), "{pattern}: {refused:?}");
        }
        assert!(grant(dir.path(), &user("bob"), of(Right::Own, "ci/*")).is_err());
        assert!(grant(dir.path(), &user("ann"), of(Right::Operate, "ci/*")).is_err());
        assert!(load(dir.path()).unwrap().unwrap().grants.is_empty());
    }

    #[test]
    fn grant_replaces_the_right_on_its_pattern_and_is_revoked_as_it_was_given() {
        let dir = team();
        let bob = user("bob");
        grant(dir.path(), &bob, of(Right::Publish, "ci/*")).unwrap();
        assert_eq!(grant(dir.path(), &bob, of(Right::Operate, "ci/*")).unwrap().grants, [of(Right::Operate, "ci/*")]);

        assert!(revoke(dir.path(), &bob, of(Right::Publish, "ci/*")).is_err());
        assert!(revoke(dir.path(), &bob, of(Right::Operate, "ci/shop")).is_err());
        assert_eq!(revoke(dir.path(), &bob, of(Right::Operate, "ci/*")).unwrap().grants, []);
    }

    #[test]
    fn grants_rest_in_another_role_and_end_with_the_user() {
        let dir = team();
        let bob = user("bob");
        let count = || in_effect(&load(dir.path()).unwrap().unwrap(), &bob).len();
        grant(dir.path(), &bob, of(Right::Publish, "ci/*")).unwrap();
        change_role(dir.path(), &bob, UserRole::Viewer).unwrap();
        assert_eq!(count(), 0);
        change_role(dir.path(), &bob, UserRole::User).unwrap();
        assert_eq!(count(), 1);

        remove_user(dir.path(), &bob).unwrap();
        add_user(dir.path(), &bob, UserRole::User, true).unwrap();
        assert_eq!(count(), 0);
    }
}
