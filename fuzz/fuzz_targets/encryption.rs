//! Takes the input for master keys, a key file, a sealed secret and a stored batch, the last with a corrected checksum.
//!
//! No made-up ciphertext may decrypt, and every plain batch must return byte for byte.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tidelog_engine::encryption::{Entropy, KeyError, MasterKeys, key_file};
use tidelog_wire::batch::{BatchLimits, StoredBatch};

/// Gives a key whose id the fuzzer finds.
#[derive(Debug)]
struct Zeros;

impl Entropy for Zeros {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), KeyError> {
        bytes.fill(0);
        Ok(())
    }
}

fuzz_target!(|input: &[u8]| {
    let masters = MasterKeys::from_bytes(&[[1; 32]]);
    let keys = masters.open_all(&[masters.new_key(masters.ids()[0], 0, &Zeros).unwrap()]).unwrap();
    drop((MasterKeys::parse(input), key_file::decode(input), keys.decrypt_bytes(input.to_vec().into())));
    assert!(keys.unseal(b"", input).is_err());

    let mut bytes = input.to_vec();
    let Some(covered) = input.get(21..) else { return };
    bytes[8..12].copy_from_slice(&(input.len() as u32 - 12).to_be_bytes());
    bytes[17..21].copy_from_slice(&crc32c::crc32c(covered).to_be_bytes());
    let Ok(stored) = StoredBatch::parse(bytes.into(), BatchLimits::CAP) else { return };
    assert_eq!(keys.decrypt(stored.clone()).ok().as_ref(), stored.plain());
    if let Some(plain) = stored.plain() {
        let encrypted = keys.newest().unwrap().encrypt_computed(plain).into_bytes();
        assert_eq!(
            keys.decrypt(StoredBatch::parse(encrypted, BatchLimits::CAP).unwrap()).as_ref(),
            Ok(plain)
        );
    }
});
