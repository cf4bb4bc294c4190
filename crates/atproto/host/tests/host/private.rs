//! Tests that an account's unpublished values, such as preferences, persist until the account is erased.

use crate::support::Server;
use highwater_host::Change;
use highwater_pds::Fact;

#[test]
fn private_values_persist_until_erasure() {
    let mut server = Server::new(5);
    let account = server.account();
    let read = |server: &Server| server.host.state(|state| state.private.get(account, "name"));
    for value in ["one", "", "two"] {
        let stored = server.host.fact(account, Fact::Private(account, "name".into(), value.into()));
        server.settle(stored).expect("stored");
        for reopen in [Server::crash, Server::restart] {
            server = reopen(server);
            assert_eq!(read(&server), value);
        }
    }
    let erased = server.host.change(account, Change::Erase);
    server.settle(erased).expect("erased");
    assert_eq!(read(&server.restart()), "");
}
