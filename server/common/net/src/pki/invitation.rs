//! Text encoding of invitations, for copying between machines. The text is a secret.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use grapevine_base::secret::{self, INVITATION_PREFIX as PREFIX};
use shared::wire::binary;
use shared::wire::enrolment::Invitation;

/// An invitation that displays and parses as a single base64url token.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedInvitation(pub Invitation);

impl fmt::Debug for EncodedInvitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for EncodedInvitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = binary::encode(&self.0).map_err(|_too_long| fmt::Error)?;
        write!(f, "{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for EncodedInvitation {
    type Err = String;

    /// Parses an encoded invitation. Errors never include the input, which is secret.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = secret::extract(text, PREFIX).ok_or_else(|| format!("an invitation must start with {PREFIX}"))?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text);
        let invitation = bytes.ok().and_then(|bytes| binary::decode(&bytes).ok());
        invitation.map(Self).ok_or_else(|| "invalid invitation: check that it was copied in full".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use shared::ids::ClusterName;

    use super::*;

    #[test]
    fn invitation_round_trips_without_leaking_secret() {
        let invitation = Invitation {
            place: "10.0.0.1:9001".to_owned(),
            cluster: ClusterName::default(),
            authority: [1; 32],
            secret: *b"secret of 16 by.",
        };
        let encoded = EncodedInvitation(invitation);
        let text = encoded.to_string();
        assert!(text.len() < 130 && !text.contains(char::is_whitespace), "{text}");
        assert_eq!(text.parse(), Ok(encoded.clone()));
        assert!(!format!("{encoded:?}").contains("115"), "Debug output leaks the secret");
        for wrong in ["", "gv2.AAAA", "gv1.", &text[..text.len() - 9], "gv1.!"] {
            assert!(wrong.parse::<EncodedInvitation>().is_err_and(|reason| !reason.contains("AAAA")), "{wrong}");
        }
    }
}
