//! One message of each kind about tokens.

use tidelog_wire::codes::ErrorText;

use super::frames;
use crate::protocol::{AccessRequest, Answer, ErrorReply, Request, Token, TokenError, TokenLogin};

pub(super) fn requests() -> Vec<Request> {
    let check = AccessRequest::CheckToken(Token("a.b.c".to_owned()));
    [check, AccessRequest::TokenPrefixes].map(Request::Access).into()
}

pub(super) fn answers() -> Vec<Result<Answer, ErrorReply>> {
    let login = TokenLogin { user: "sso.shop".to_owned(), roles: ["ops".to_owned()].into(), valid_ms: 9 };
    vec![
        Ok(Answer::Token(Ok(login))),
        Ok(Answer::Token(Err(TokenError::Refused(ErrorText::plain("no"))))),
        Ok(Answer::Token(Err(TokenError::Undecided(ErrorText::plain("later"))))),
        Ok(Answer::TokenPrefixes(vec!["sso.".to_owned()])),
    ]
}

#[test]
fn version_2_bytes_of_tokens_never_change() {
    let found = frames(&requests(), &answers());
    assert_eq!(&found[..], include_bytes!("../../../testdata/format-2/protocol-tokens.bin").as_slice());
    assert!(!format!("{:?}", requests()).contains("a.b.c"));
}
