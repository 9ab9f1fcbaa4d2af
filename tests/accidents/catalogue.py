"""The accidents. Each one begins before its `yield`, and ends after it. The first line of its comment is for `--list`."""

import contextlib
import errno
import shutil
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass

import workload
from machine import Failure, Host, Machine, Server, eventually, require, run

DAY = 86400
GPS_ROLLOVER = 1024 * 7 * DAY
WRONG_DATE_SECONDS = 30
UNTIL_RENEWAL = 40 * 60
ALL_KEYS = ("files", "hsm", "offline-ca")
OWN_ROOTS = ("files", "hsm")
ACCIDENTS = {}


class NotMet(Exception):
    """The fault took no effect, so the round does not count."""


@dataclass
class Accident:
    name: str
    what: str
    inject: Callable
    keys: tuple = ALL_KEYS
    # No other accident can begin while this one lasts.
    disturbs_servers: bool = False
    # It can end while the servers are disturbed.
    ends_without_servers: bool = False
    skipped_days: int = 0


def accident(**properties):
    def register(function):
        name = function.__name__.replace("_", "-")
        ACCIDENTS[name] = Accident(name, function.__doc__.splitlines()[0], contextlib.contextmanager(function), **properties)

    return register


@accident(disturbs_servers=True)
def date_ahead(site, checks, random):
    """the date of all servers is 1,024 weeks ahead for 30 s"""
    yield from _wrong_date(site, site.running(Server), GPS_ROLLOVER, reboots=False)


@accident(disturbs_servers=True)
def date_ahead_everywhere(site, checks, random):
    """the date of all servers and hosts is 1,024 weeks ahead for 30 s"""
    yield from _wrong_date(site, site.running(Machine), GPS_ROLLOVER, reboots=False)


@accident(disturbs_servers=True)
def date_ahead_reboot(site, checks, random):
    """all servers, or all machines, boot 1,024 weeks ahead, and again with the right date"""
    yield from _wrong_date(site, site.running(random.choice([Server, Machine])), GPS_ROLLOVER, reboots=True)


@accident(disturbs_servers=True)
def date_behind(site, checks, random):
    """all servers boot 400 days behind, and again with the right date"""
    yield from _wrong_date(site, site.running(Server), -400 * DAY, reboots=True)


@accident(disturbs_servers=True)
def tied_clocks(site, checks, random):
    """after a power cut one server stays down, and another is 5 minutes ahead for two hours"""
    hosts = [site.hosts[0], *(site.add_host() for _ in range(3))]
    right, wrong, down = random.sample(site.servers, 3)
    _off(site.servers)
    # Agents must renew at other times than the wrong server, whose new certificate they refuse for 5 minutes.
    site.skip(UNTIL_RENEWAL // 2)
    wrong.hardware.date_error = 300
    _boot([right, wrong])
    _takes_effect("a tie", lambda: right.reports("clocks_tied"))
    for _ in range(6):
        site.skip(UNTIL_RENEWAL // 2)
        time.sleep(5)  # Agents get this long to make a mistake; if they are right, there is no event to wait for.
        for host in hosts:
            host.register(right)
        # The time limit is shorter than the 5 minutes after which an SVID of the wrong server becomes valid.
        for host in hosts:
            site.wait_serving(host)
    yield
    wrong.hardware.date_error = 0
    down.boot()


@accident(disturbs_servers=True, keys=("hsm", "offline-ca"))
def login_interrupted(site, checks, random):
    """after a power cut a server is restarted while its HSM login hangs"""
    _off(site.servers)
    for server in site.servers:
        server.hardware.hanging_calls = 0
        server.hardware.login_hangs = True
    _boot(site.servers)
    victim = _takes_effect("a login", lambda: next((s for s in site.servers if s.hardware.hanging_calls), False))
    victim.off(random.choice([signal.SIGTERM, signal.SIGKILL]))
    yield
    for server in site.servers:
        server.hardware.login_hangs = False
    victim.boot()


@accident(disturbs_servers=True)
def transfer_fails(site, checks, random):
    """a transfer of leadership fails, because one follower is down and the other cannot call the leader"""

    def leads(server):
        status = server.status()
        return status["leader"] == status["node_id"]

    def write():
        leader.call("token", "generate")

    leader = eventually("a leader", lambda: next(filter(leads, site.servers), False))
    down = random.choice([server for server in site.servers if server is not leader])
    down.off()
    rule = ("INPUT", "-p", "tcp", "-d", leader.address, "--dport", 8082, "-j", "DROP")
    run("iptables", "-w", "-A", *rule)
    _takes_effect("a write before the transfer", write)
    try:
        leader.call("cluster", "transfer-leader")
    except Failure as failure:
        site.note(failure)
    else:
        raise NotMet("the transfer succeeded")
    eventually("a write after the failed transfer", write)
    yield
    run("iptables", "-w", "-D", *rule)
    down.boot()


@accident(disturbs_servers=True)
def audit_disk_hangs(site, checks, random):
    """the audit disk of a server hangs while no caller waits for it"""
    victim, other = random.sample(site.servers, 2)
    victim.hardware.hanging_calls = 0
    victim.hardware.audit_hangs = True
    other.write("token", "generate")
    _takes_effect("a hanging write", lambda: victim.hardware.hanging_calls > 0)
    eventually("audit_failing", lambda: other.reports("audit_failing"), 45)
    yield
    victim.hardware.audit_hangs = False


@accident(disturbs_servers=True)
def wrong_backup(site, checks, random):
    """a backup from before a host joined is restored, and then the right one"""
    first = site.first

    def restore(name):
        first.off(signal.SIGTERM)
        first.run("cluster", "rejoin", "-config", first.config, "-yes")
        first.run("backup", "restore", "-config", first.config, "-file", site.dir / name)
        site.note(f"restored {name}")
        first.boot()
        first.wait_ready()

    first.call("backup", "save", "-file", site.dir / "wrong.backup")
    host = site.add_host()
    first.call("backup", "save", "-file", site.dir / "right.backup")
    _off(site.servers)
    restore("wrong.backup")
    _takes_effect("the refusal of the host", lambda: host.id not in host.call("api", "fetch", "x509", "-timeout", "10s", check=False))
    yield
    restore("right.backup")
    for server in site.servers[1:]:
        server.run("cluster", "rejoin", "-config", server.config, "-yes")
    site.join_servers()
    first.write("agent", "allow-returns")  # The last step of every restore.


@accident(keys=OWN_ROOTS)
def rotation_interrupted(site, checks, random):
    """`rotate -compromised` is killed, alone or with its server"""
    server = random.choice(site.servers)
    site.stolen_authorities = server.authorities("active")
    command = server.spawn("rotate", "-compromised", *server.confirmations(), "-socketPath", server.socket)
    _takes_effect("a new authority", lambda: bool((server.authorities("prepared") | server.authorities("active")) - site.stolen_authorities))
    command.kill()
    command.wait()
    if random.choice([False, True]):
        server.off()
        server.boot()
        server.wait_ready()
    yield


@accident(keys=OWN_ROOTS, ends_without_servers=True)
def host_misses_rotation(site, checks, random):
    """a host is off during `rotate -compromised -force`"""
    host = site.add_host()
    host.off()
    said = site.first.call("rotate", "-compromised", *site.first.confirmations(), "-force", "-wait", "1s", check=False)
    site.note(said)
    require(checks.active <= site.first.authorities("revoked"), f"the rotation did not finish: {said}")
    if host.name not in said:
        checks.violations.append("`rotate` does not name the host that is off")
    checks.record_authorities(revoked=True)
    yield
    host.boot()


@accident(keys=OWN_ROOTS, ends_without_servers=True, skipped_days=9)
def host_misses_parent_root(site, checks, random):
    """a department's host is off for nine days, during which the parent has a new root"""
    department = site.add_department()
    host = site.add_host(server=department)
    host.off()
    site.first.write("rotate")
    checks.record_authorities()
    # The department's authorities last a week.
    old = department.authorities("active")
    site.skip(4 * DAY)
    eventually("the department's next authorities", lambda: len(department.authorities("prepared")) >= len(old))
    site.skip(2 * DAY)
    eventually("their activation", lambda: not old & department.authorities("active"))
    site.skip(3 * DAY)
    eventually("the department's third authorities", lambda: len(department.authorities("prepared")) >= len(old))
    yield
    host.boot()


@accident(ends_without_servers=True)
def host_disk_full(site, checks, random):
    """the disk of a host is full when its agent renews, and the host reboots"""
    host = site.add_host(disk="1m")
    filler = host.data / "filler"
    try:
        filler.write_bytes(bytes(2 << 20))
    except OSError as error:
        require(error.errno == errno.ENOSPC, error)
    site.skip(UNTIL_RENEWAL)
    _takes_effect("a failed write", lambda: any(c["name"] == "state_not_saved" for c in host.conditions()))
    host.register()
    site.wait_serving(host)
    yield
    host.off()
    filler.unlink()
    host.boot()


@accident(ends_without_servers=True)
def attestation_crash(site, checks, random):
    """a host crashes after a server has used its join token, and before it has saved its SVID"""
    host = site.invite_host()
    before = site.first.call("agent", "count")
    host.hardware.sync_seconds = 3
    host.boot()
    _takes_effect("the attestation", lambda: site.first.call("agent", "count") != before)
    host.off()
    host.hardware.sync_seconds = 0
    if host.stored_svid():
        raise NotMet("the agent saved its SVID before the crash")
    yield
    host.boot()


@accident(ends_without_servers=True)
def host_snapshot(site, checks, random):
    """a host starts from a snapshot with its previous key"""
    host = site.add_host()
    old = eventually("a stored SVID", lambda: host.stored_svid() or False)
    host.off()
    snapshot = shutil.copytree(host.data, site.dir / "snapshot")
    host.boot()
    site.wait_serving(host)
    site.skip(UNTIL_RENEWAL)
    _takes_effect("a renewal", lambda: host.stored_svid() != old)
    # The previous key ends when the agent first uses the new one, as it must after a restart.
    host.off()
    host.boot()
    site.wait_serving(host)
    host.off()
    shutil.rmtree(host.data)
    snapshot.rename(host.data)
    site.refused_hosts.append(host)
    yield
    host.boot()


@accident(ends_without_servers=True)
def host_clock_back(site, checks, random):
    """the clock of a host steps back by a minute"""
    host = site.add_host()
    site.skip(120)  # Otherwise the agent could tell from the start of its own SVID that its clock is behind.
    host.hardware.date_error -= 60
    host.register()
    site.wait_serving(host)
    eventually("a JWT-SVID", lambda: workload.check_jwt(site, host))
    eventually("host_clock_wrong", lambda: any(c["name"] == "host_clock_wrong" for c in host.conditions()))
    yield
    host.hardware.date_error += 60


@accident()
def host_starts_locked(site, checks, random):
    """a host starts after it has been locked for two hours, and is then unlocked"""
    host = site.add_host()
    host.off()
    site.first.write("lock", "-host", host.id, "-reason", "test")
    site.skip(2 * 3600)  # Its own SVID expires.

    def refusals():
        return sum(server.log.read_text().count("call_refused") for server in site.servers)

    before = refusals()
    host.boot()
    _takes_effect("the refusal of the host", lambda: refusals() > before)
    require(host.id not in host.call("api", "fetch", "x509", check=False), "the locked host serves SVIDs")
    yield
    site.first.write("unlock", "-host", host.id)
    exits = host.exits
    site.wait_serving(host)
    require(host.exits == exits, "the agent noticed `unlock` only after it had exited and started again")


@accident(ends_without_servers=True)
def hosts_vanish(site, checks, random):
    """most hosts lose power together"""
    hosts = [site.add_host() for _ in range(len(site.running(Host)) + 4)]
    _off(hosts)
    eventually("status to name the hosts", lambda: site.first.reports("hosts_vanished", hosts[0].name), 120)
    yield
    _boot(hosts)


def _wrong_date(site, machines, error, reboots):
    def step(seconds):
        restarted = [machine for machine in machines if reboots and machine.service]
        _off(restarted)
        for machine in machines:
            machine.hardware.date_error += seconds
        _boot(restarted)

    def logs_wrong_date():
        site.first.call("token", "generate", check=False)
        return time.strftime("%Y-%m-%dT", time.gmtime(site.now() + error)) in site.first.log.read_text()[start:]

    start = len(site.first.log.read_text())
    step(error)
    time.sleep(WRONG_DATE_SECONDS)
    _takes_effect("the wrong date in the log", logs_wrong_date)
    yield
    step(-error)


def _takes_effect(what, check):
    try:
        return eventually(what, check)
    except Failure as failure:
        raise NotMet(failure) from None


def _off(machines):
    for machine in machines:
        machine.off()


def _boot(machines):
    for machine in machines:
        machine.boot()
