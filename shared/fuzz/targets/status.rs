//! Fuzzes the status protocol in both directions. Every decoded message must round-trip.
#![no_main]

use std::fmt::Debug;

use libfuzzer_sys::fuzz_target;
use shared::wire::prefetch::FromServer;
use shared::wire::status::Message;
use shared::wire::trial::FromMachine;

fuzz_target!(|frame: &[u8]| {
    check::<FromMachine>(frame);
    check::<FromServer>(frame);
});

fn check<M: Message + PartialEq + Debug>(frame: &[u8]) {
    if let Ok(Some(message)) = M::decode(frame) {
        let again = message.encode().expect("failed to re-encode a decoded message");
        assert_eq!(M::decode(&again), Ok(Some(message)));
    }
}
