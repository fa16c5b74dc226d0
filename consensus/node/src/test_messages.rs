//! Two releases run together during an upgrade, so the bytes of a message between nodes must never change.
//! Tests encode samples with this helper, and compare the result with a golden file.

use std::fmt::Debug;

use tidelog_wire::fields::Field;

/// The encodings of `values`, one after the other. Checks that each decodes to its value.
pub(crate) fn encode_all<T: Field + PartialEq + Debug>(values: &[T]) -> Vec<u8> {
    let mut all = Vec::new();
    for value in values {
        let bytes = value.to_bytes();
        assert_eq!(T::from_bytes(&bytes).as_ref(), Ok(value));
        all.extend_from_slice(&bytes);
    }
    all
}
