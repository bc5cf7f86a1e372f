//! Fuzzes the broker message parser. Every decoded event, and the readers of a control record, must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shared::wire::queue::FileEvent;
use shared::wire::seal::Seal;
use shared::wire::update::MAX_NAME_BYTES;

fuzz_target!(|body: &[u8]| {
    let Ok(event) = FileEvent::read(body) else { return };
    let written = serde_json::to_vec(&event).expect("failed to re-encode a decoded event");
    assert_eq!(FileEvent::read(&written).expect("failed to decode an encoded event"), event);
    if let Some(update) = event.to_update() {
        assert!(update.name.len() <= MAX_NAME_BYTES);
        assert_eq!(update.file, event.file_id);
        if let Some(seal) = Seal::of(&update) {
            assert_eq!(seal.readers.to_string().parse(), Ok(seal.readers));
        }
    }
});
