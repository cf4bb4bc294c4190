//! Tests of the SQS credential that an API key can have.

use crate::formats::commands;
use highwater_base::Millis;
use highwater_control::{Command, KeyId, Machine, Operation, Rejection, SqsCredential};

#[test]
fn a_credential_is_replaced_and_ends_with_its_key() {
    let mut machine = Machine::new();
    for (name, command) in &commands()[..4] {
        machine.apply(command).result.expect(name);
    }
    let id = KeyId::new(0x0123_4567_89ab_cdef);
    let apply =
        |machine: &mut Machine, operation| machine.apply(&Command { at: Millis(1), operation }).result.map(drop);
    let set = |id, credential: &SqsCredential| Operation::SetSqsCredential { id, credential: credential.clone() };
    let [first, second] = [1, 2].map(|bits| SqsCredential::new([bits; 2], [bits; 4]));
    assert_eq!(apply(&mut machine, set(KeyId::new(99), &first)), Err(Rejection::KeyNotFound));
    apply(&mut machine, set(id, &first)).expect("set");
    assert!(matches!(apply(&mut machine, set(KeyId::new(7), &first)), Err(Rejection::Exists(_))));
    apply(&mut machine, set(id, &second)).expect("replaced");

    let view = machine.view();
    assert_eq!(view.sqs_secret(&first.access_key_id), None);
    let (secret, key) = view.sqs_secret(&second.access_key_id).expect("known");
    assert_eq!((secret, key.account.as_deref()), (second.secret(), Some("team")));
    assert!(!format!("{view:?}").contains(secret));

    apply(&mut machine, Operation::RevokeKey { id, last: false }).expect("revoked");
    assert_eq!(machine.view().sqs_secret(&second.access_key_id), None);
    assert_eq!(apply(&mut machine, set(id, &first)), Err(Rejection::KeyRevoked));
}
