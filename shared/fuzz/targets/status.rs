//! Fuzzes the status protocol in both directions. Every decoded message must round-trip.
#![no_main]

use std::fmt::Debug;

use grapevine_control::wire::status_message::{ToMachine, ToServer};
use libfuzzer_sys::fuzz_target;
use shared::wire::status::Message;

fuzz_target!(|frame: &[u8]| {
    check::<ToServer>(frame);
    check::<ToMachine>(frame);
});

fn check<M: Message + PartialEq + Debug>(frame: &[u8]) {
    if let Ok(Some(message)) = M::decode(frame) {
        let again = message.encode().expect("failed to re-encode a decoded message");
        assert_eq!(M::decode(&again), Ok(Some(message)));
    }
}
