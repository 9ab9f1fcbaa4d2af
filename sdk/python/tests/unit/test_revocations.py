import time

from chancery_sdk import Revocations, _messages, revocations

PREFIX = "spiffe://example.org/swarm/s"
USER = "user-" + "a" * 26


def receive(copy, *ids, revoked_at=0, **fields):
    revoked = [_messages.Revocation(id=each, revoked_at=revoked_at, until=int(time.time()) + 600) for each in ids]
    copy._apply(_messages.WatchRevocationsResponse(**{"current": True, "revocations": revoked, **fields}))
    return copy


def test_is_current_needs_a_recent_confirmation(monkeypatch):
    copy = Revocations()
    assert not receive(copy, stale=True).is_current()
    assert not receive(copy, current=False).is_current()
    assert receive(copy).is_current()
    later = revocations.seconds_since_boot() + 10
    monkeypatch.setattr(revocations, "seconds_since_boot", lambda: later)
    assert not copy.is_current()


def test_is_current_with_too_many_revocations_is_false(monkeypatch):
    monkeypatch.setattr(revocations, "_MAX_REVOCATIONS", 2)
    copy = receive(Revocations(), f"{PREFIX}/a", f"{PREFIX}/b")
    assert copy.is_current()
    assert not receive(copy, f"{PREFIX}/c").is_current()


def test_covers_after_withdrawal_keeps_only_a_later_revocation():
    copy = receive(Revocations(), f"{PREFIX}/t", revoked_at=10)
    for withdrawn_at, expected in ((9, True), (10, False)):
        receive(copy, withdrawals=[_messages.Withdrawal(id=f"{PREFIX}/t", withdrawn_at=withdrawn_at)])
        assert copy.covers(f"{PREFIX}/t/a") == expected


def test_covers_random_agents_matches_the_rule(rng):
    for _ in range(2000):
        task, user = rng.choice(["t", "t2"]), rng.choice([None, USER, "user-" + "b" * 26])
        path = [task, *filter(None, [user]), *rng.choices(["a", "ab"], k=rng.randint(1, 3))]
        revoked = rng.choice([[], ["t"], [USER], ["t", "a"], ["t", USER, "a"], ["t2", "a", "ab"], ["a"]])
        copy = receive(Revocations(), "/".join([PREFIX, *revoked]))
        assert copy.covers("/".join([PREFIX, *path])) == (path[: len(revoked)] == revoked or revoked == [user]), (path, revoked)
        assert not copy.covers("/".join([f"{PREFIX}2", *path]))
