//! Tests that several writes to one record key in one commit apply in order, and fail together if one is invalid.

use crate::support::{Server, check_chains, record, write_of};
use highwater_host::Action::{Create, Delete, Put, Remove, Update};

#[test]
fn batched_writes_to_one_key_apply_in_order() {
    let mut server = Server::new(6);
    let account = server.account();
    for case in 0..250 {
        let (key, before) = (format!("k{case}"), (case >= 125).then(|| record("old")));
        if before.is_some() {
            server.put(account, &key, "old");
        }
        let (mut model, mut valid, mut writes) = (before.clone(), true, Vec::new());
        for divisor in [1, 5, 25] {
            let action = [Create, Update, Delete, Put, Remove][case / divisor % 5];
            valid &= matches!((action, &model), (Create, None) | (Update | Delete, Some(_)) | (Put | Remove, _));
            model = matches!(action, Create | Update | Put).then(|| record(&divisor.to_string()));
            writes.push(write_of(action, &key, model.clone()));
        }
        assert_eq!(server.try_write(account, writes).is_ok(), valid, "case {case}");
        assert_eq!(server.text(account, &key), if valid { model } else { before }, "case {case}");
    }
    check_chains(&server.frames());
}
