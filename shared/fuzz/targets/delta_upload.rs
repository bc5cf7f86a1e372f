//! Fuzzes the decoder of delta uploads. The result must not depend on how the input is split.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shared::wire::delta_upload::{Decoder, DeltaRecord, Malformed};

/// The literal data, and every other record with its position in that data.
type Decoded<'a> = (Vec<u8>, Vec<(usize, DeltaRecord<'a>)>);

fuzz_target!(|input: &[u8]| {
    let Some((piece, body)) = input.split_first() else { return };
    assert_eq!(decode(body, usize::from(*piece) + 1), decode(body, usize::MAX));
});

fn decode(body: &[u8], piece: usize) -> Result<Decoded<'_>, Malformed> {
    let mut decoder = Decoder::default();
    let mut data = Vec::new();
    let mut others = Vec::new();
    for mut piece in body.chunks(piece) {
        while let Some(record) = decoder.decode(&mut piece)? {
            match record {
                DeltaRecord::Literal(part) => data.extend_from_slice(part),
                other => others.push((data.len(), other)),
            }
        }
    }
    Ok((data, others))
}
