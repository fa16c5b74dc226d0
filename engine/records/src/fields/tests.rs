use super::*;
use crate::encode_enum;

encode_enum! {
    #[derive(Debug, PartialEq)]
    enum Shape {
        1 = Point,
        2 = Named { name: String as text 4, sides: BTreeSet<u16> },
        9 = Other(other: Option<u32>),
    }
}

fn bytes(value: &impl Field) -> Option<Vec<u8>> {
    let mut out = FieldWriter::new();
    out.put(value);
    out.into_valid_bytes()
}

#[test]
fn an_enum_is_read_as_it_is_written() {
    let named = |name: &str| Shape::Named { name: name.to_owned(), sides: [3, 7].into() };
    let cases = [
        (Shape::Point, vec![1]),
        (named("kite"), vec![2, 4, 0, b'k', b'i', b't', b'e', 2, 0, 0, 0, 3, 0, 7, 0]),
        (Shape::Other(Some(5)), vec![9, 1, 5, 0, 0, 0]),
        (Shape::Other(None), vec![9, 0]),
    ];

    for (value, expected) in cases {
        assert_eq!(bytes(&value), Some(expected.clone()));
        assert_eq!(Shape::from_bytes(&expected), Ok(value));
    }
    assert_eq!(bytes(&named("rhomb")), None, "longer than 4 bytes");
}

#[test]
fn errors_name_the_field() {
    let error = |bytes: &[u8]| Shape::from_bytes(bytes).unwrap_err().to_string();
    assert_eq!(error(&[3]), "field `value`: unknown");
    assert_eq!(error(&[2, 5, 0]), "field `name`: longer than is allowed");
    assert_eq!(error(&[2, 1, 0, 0xff]), "field `name`: not UTF-8");
    assert_eq!(error(&[2, 0, 0, 2, 0, 0, 0, 7, 0, 7, 0]), "field `sides`: not in ascending order");
    assert_eq!(error(&[2, 0, 0, 1, 16, 0, 0]), "field `sides`: more items than are allowed");
    assert_eq!(error(&[9, 2]), "field `other`: neither 0 nor 1");
    assert_eq!(error(&[1, 0]), "field `end`: more bytes after the last field");
}

/// A list that states four billion items costs no more memory than the input has bytes.
#[test]
fn a_stated_length_reserves_no_memory() {
    let input = [0xff; 12];
    let mut from = FieldReader::new(&input);
    assert_eq!(
        from.list::<u64>("items", usize::MAX),
        Err(MalformedField { field: "items", problem: "the bytes end inside it" })
    );
}
