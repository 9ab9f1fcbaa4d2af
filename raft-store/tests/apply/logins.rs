//! Logins on tokens: one at a time, and none after a refusal.

use chancery_raft_store::command::{
    ChangeMembers, ClaimLogin, LoginEnd, RemoveMember, SettleLogin,
};
use chancery_raft_store::model::{LoginRefused, TokenLogin};
use chancery_raft_store::view::Table;
use chancery_raft_store::{ChangeKind, Command, Refusal};

use super::{START_MS, World};
use crate::support::admission;

const TOKEN: &str = "5b1d";

/// A cluster of three.
fn world() -> World {
    let mut world = World::new();
    for key in [2, 3] {
        world.ok(Command::AdmitMember(admission(key)));
    }
    world
}

fn claim(node_id: u64, boot: u64, sequence: u64) -> ClaimLogin {
    ClaimLogin {
        serial: TOKEN.into(),
        node_id,
        boot,
        sequence,
        ordered: false,
        holder_unreachable: false,
        repeats: false,
    }
}

fn claims(node_id: u64, boot: u64, sequence: u64) -> Command {
    Command::ClaimLogin(claim(node_id, boot, sequence))
}

fn orders(node_id: u64, boot: u64, sequence: u64) -> Command {
    Command::ClaimLogin(ClaimLogin {
        ordered: true,
        ..claim(node_id, boot, sequence)
    })
}

fn repeats(node_id: u64, boot: u64, sequence: u64) -> Command {
    Command::ClaimLogin(ClaimLogin {
        repeats: true,
        ..claim(node_id, boot, sequence)
    })
}

fn settles(node_id: u64, boot: u64, sequence: u64, end: LoginEnd) -> Command {
    Command::SettleLogin(SettleLogin {
        serial: TOKEN.into(),
        node_id,
        boot,
        sequence,
        end: end.into(),
        why: "CKR_PIN_INCORRECT".into(),
    })
}

fn known(world: &World) -> Option<TokenLogin> {
    world.ask(|t| t.token_login(TOKEN))
}

#[test]
fn claim_login_while_one_is_open_is_refused() {
    let mut world = world();
    world.ok(claims(1, 1, 1));
    assert_eq!(world.changes, [ChangeKind::TokenLoginChanged(TOKEN.into())]);
    for other in [claims(2, 1, 1), claims(3, 9, 9), orders(2, 1, 1)] {
        assert_eq!(world.refused(other), Refusal::LoginUnderWay);
    }
    world.ok(Command::ClaimLogin(ClaimLogin {
        serial: "another".into(),
        ..claim(2, 1, 2)
    }));
    world.ok(settles(1, 1, 1, LoginEnd::Accepted));
    assert_eq!(
        known(&world),
        None,
        "nothing is kept of a login that went well"
    );
    world.ok(claims(2, 1, 1));
}

#[test]
fn claim_login_after_refusal_needs_an_order() {
    let mut world = world();
    world.ok(claims(2, 4, 1));
    world.ok(settles(2, 4, 1, LoginEnd::Refused));
    let refusal = LoginRefused {
        node_id: 2,
        why: "CKR_PIN_INCORRECT".into(),
        at: START_MS / 1000,
    };
    let kept = known(&world).unwrap();
    assert_eq!((kept.attempt, kept.refusal), (None, Some(refusal.clone())));
    for (node, boot) in [(1, 1), (2, 4), (2, 5), (3, 1)] {
        assert_eq!(world.refused(claims(node, boot, 9)), Refusal::LoginRefused);
    }
    // An ordered login that never tried a PIN changes nothing.
    world.ok(orders(3, 1, 1));
    assert_eq!(world.refused(claims(1, 1, 9)), Refusal::LoginRefused);
    assert_eq!(world.refused(orders(1, 1, 9)), Refusal::LoginUnderWay);
    world.ok(settles(3, 1, 1, LoginEnd::NotTried));
    assert_eq!(known(&world).unwrap().refusal, Some(refusal));
    world.ok(orders(3, 1, 2));
    world.ok(settles(3, 1, 2, LoginEnd::Accepted));
    assert_eq!(known(&world), None);
    world.ok(claims(1, 1, 1));
}

#[test]
fn claim_login_after_crash_stays_refused() {
    let mut world = world();
    world.ok(claims(1, 1, 1));
    // After a crash, the node itself cannot know the outcome.
    assert_eq!(world.refused(claims(1, 2, 1)), Refusal::LoginUnderWay);
    world.time_ms += 3_600_000;
    for other in [claims(1, 2, 1), claims(2, 1, 1)] {
        assert_eq!(world.refused(other), Refusal::LoginUnderWay);
    }
    // A login is identified by node, start and counter; others are not closed.
    for wrong in [
        settles(2, 1, 1, LoginEnd::NotTried),
        settles(1, 2, 1, LoginEnd::NotTried),
        settles(1, 1, 2, LoginEnd::NotTried),
    ] {
        assert_eq!(world.refused(wrong), Refusal::Conflict);
    }
    world.ok(settles(1, 1, 1, LoginEnd::Refused));
    assert_eq!(world.refused(claims(2, 1, 1)), Refusal::LoginRefused);
}

#[test]
fn claim_login_of_lost_node_succeeds_once() {
    let mut world = world();
    let lost = |node_id, sequence| {
        Command::ClaimLogin(ClaimLogin {
            holder_unreachable: true,
            ..claim(node_id, 1, sequence)
        })
    };
    world.ok(claims(3, 1, 1));
    world.time_ms += 60_000;
    world.ok(lost(1, 2));
    // Right after the login has begun, another node must wait although it cannot reach node 1.
    world.time_ms += 9_000;
    assert_eq!(world.refused(lost(2, 1)), Refusal::LoginUnderWay);
    assert_eq!(world.refused(claims(2, 1, 2)), Refusal::LoginUnderWay);
    // After the second lost login, an administrator must decide.
    world.time_ms += 1_000;
    assert_eq!(world.refused(lost(2, 3)), Refusal::LoginRefused);
    world.ok(Command::ClaimLogin(ClaimLogin {
        ordered: true,
        holder_unreachable: true,
        ..claim(2, 1, 4)
    }));
    assert_eq!(known(&world).unwrap().refusal.unwrap().why, "cut off");
    world.ok(settles(2, 1, 4, LoginEnd::Accepted));
    assert_eq!(known(&world), None);

    // A login that never reached the token does not change the counter.
    world.ok(claims(3, 1, 5));
    world.ok(Command::ChangeMembers(ChangeMembers {
        promote: vec![1],
        remove: vec![3],
        allow_even: true,
        ..ChangeMembers::default()
    }));
    world.ok(Command::RemoveMember(RemoveMember { node_id: 3 }));
    world.ok(claims(1, 1, 6));
    world.ok(settles(1, 1, 6, LoginEnd::NotTried));
    assert_eq!(known(&world).unwrap().lost, 1);
    world.ok(claims(2, 1, 7));
    world.ok(settles(2, 1, 7, LoginEnd::Accepted));
    assert_eq!(known(&world), None);
}

#[test]
fn claim_login_ordered_replaces_a_lost_login() {
    let mut world = world();
    world.ok(claims(1, 1, 1));
    world.time_ms += TokenLogin::LOST_AFTER * 1000 - 1;
    assert_eq!(world.refused(orders(2, 1, 1)), Refusal::LoginUnderWay);
    world.time_ms += 1;
    world.ok(orders(2, 1, 1));
    assert_eq!(
        world.refused(settles(1, 1, 1, LoginEnd::Accepted)),
        Refusal::Conflict
    );
    // The lost login may have used up an attempt, so the refusal stays until a PIN is accepted.
    world.ok(settles(2, 1, 1, LoginEnd::NotTried));
    let stands = known(&world).and_then(|login| login.refusal).unwrap();
    assert_eq!((stands.node_id, stands.why.as_str()), (1, "cut off"));
    assert_eq!(world.refused(claims(3, 1, 1)), Refusal::LoginRefused);
    world.ok(orders(3, 1, 1));
    world.ok(settles(3, 1, 1, LoginEnd::Accepted));
    assert_eq!(known(&world), None);
    // For its own login a node need not wait: it knows that none is running.
    world.ok(claims(3, 1, 2));
    world.ok(orders(3, 2, 1));
}

#[test]
fn claim_login_same_start_replaces_its_earlier_one() {
    let mut world = world();
    world.ok(claims(1, 1, 2));
    for earlier in [1, 2] {
        assert_eq!(world.refused(claims(1, 1, earlier)), Refusal::LoginUnderWay);
    }
    world.ok(claims(1, 1, 3));
    assert_eq!(
        world.refused(settles(1, 1, 2, LoginEnd::Refused)),
        Refusal::Conflict
    );
}

#[test]
fn claim_login_malformed_is_refused() {
    let mut world = world();
    let with = |serial: String| {
        Command::ClaimLogin(ClaimLogin {
            serial,
            ..claim(1, 1, 1)
        })
    };
    for serial in [String::new(), "x".repeat(TokenLogin::SERIAL_BYTES_MAX + 1)] {
        assert_eq!(world.refused(with(serial)), Refusal::Malformed);
    }
    assert_eq!(
        world.refused(claims(7, 1, 1)),
        Refusal::NotFound,
        "no member"
    );
    assert_eq!(
        world.refused(settles(1, 1, 1, LoginEnd::Accepted)),
        Refusal::NotFound
    );
    world.ok(claims(1, 1, 1));
    assert_eq!(
        world.refused(settles(1, 1, 1, LoginEnd::Unspecified)),
        Refusal::Malformed
    );
    let long = SettleLogin {
        serial: TOKEN.into(),
        node_id: 1,
        boot: 1,
        sequence: 1,
        end: LoginEnd::Refused.into(),
        why: "x".repeat(TokenLogin::WHY_BYTES_MAX + 1),
    };
    assert_eq!(
        world.refused(Command::SettleLogin(long)),
        Refusal::Malformed
    );
    for n in 1..TokenLogin::COUNT_MAX {
        world.ok(with(format!("token-{n}")));
    }
    assert_eq!(
        world.refused(with("one more".into())),
        Refusal::TooManyTokens
    );
    assert_eq!(world.of(Table::TokenLogins), TokenLogin::COUNT_MAX);
}

#[test]
fn claim_login_after_interruption_is_repeated_once_in_the_cluster() {
    let mut world = world();
    world.ok(claims(1, 1, 1));
    assert_eq!(world.refused(repeats(2, 2, 1)), Refusal::LoginUnderWay);
    world.ok(repeats(1, 2, 2));
    // A repeat that never reached the token is not used up.
    world.ok(settles(1, 2, 2, LoginEnd::NotTried));
    world.ok(repeats(1, 2, 3));
    world.time_ms += 60_000;
    let takes_over = Command::ClaimLogin(ClaimLogin {
        holder_unreachable: true,
        ..claim(2, 1, 1)
    });
    for third in [repeats(1, 3, 1), takes_over] {
        assert_eq!(world.refused(third), Refusal::LoginRefused);
    }
    world.ok(settles(1, 2, 3, LoginEnd::Accepted));
    assert_eq!(known(&world), None);

    // The interrupted login had no claim.
    world.ok(repeats(3, 1, 1));
    assert_eq!(world.refused(repeats(3, 2, 1)), Refusal::LoginRefused);
}
