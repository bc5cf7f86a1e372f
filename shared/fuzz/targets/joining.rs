//! Fuzzes the cluster enrolment and storage formats. Every decoded value must round-trip. The first input byte selects
//! the type.
#![no_main]

use std::fmt::Debug;

use libfuzzer_sys::fuzz_target;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::wire::binary::{decode, encode};
use shared::wire::enrolment::{Backup, EnrolmentResponse, Invitation, Request};
use shared::wire::receipts::Receipt;
use shared::wire::revocations::RevocationList;

fuzz_target!(|data: &[u8]| {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind {
        0 => check::<Request>(bytes),
        1 => check::<EnrolmentResponse>(bytes),
        2 => check::<Invitation>(bytes),
        3 => check::<Backup>(bytes),
        4 => check::<RevocationList>(bytes),
        _ => check::<Receipt>(bytes),
    }
});

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    if let Ok(value) = decode::<T>(bytes) {
        let again = encode(&value).expect("failed to re-encode a decoded value");
        assert_eq!(decode::<T>(&again).as_ref(), Ok(&value));
    }
}
