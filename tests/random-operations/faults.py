"""What goes wrong meanwhile. Each fault lasts for `seconds`, and ends by itself."""

import signal
import time


class Faults:
    def running(self):
        return [machine for machine in self.world.machines if machine.enabled]

    def victim(self, rng):
        choice = rng.random()
        return self.root.leader() if choice < 0.4 else self.world.machines[-1] if choice < 0.6 else rng.choice(self.running() or self.root.servers)

    def fault_kill(self, rng, seconds):
        victim = self.victim(rng)
        self.world.note(f"  {victim} is killed")
        victim.send(signal.SIGKILL)
        time.sleep(6)

    def fault_command(self, rng, seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for command in [c for m in self.world.machines for c in list(m.commands) if c.is_administrators]:
                time.sleep(rng.random() * 0.2)
                if command.poll() is None:
                    command.kill()
                    return self.world.note(f"  `{' '.join(command.args[:3])}` is killed")
            time.sleep(0.01)

    def fault_freeze(self, rng, seconds):
        victim = self.victim(rng)
        self.world.note(f"  {victim} is frozen for {seconds} s")
        victim.send(signal.SIGSTOP)
        time.sleep(seconds)
        victim.send(signal.SIGCONT)

    def fault_partition(self, rng, seconds):
        victim, rule = self.victim(rng), rng.randrange(10, 99)
        others = [m for m in self.world.machines if m is not victim and (m.name[0] == "s" or rng.random() < 0.5)]
        self.world.note(f"  {victim} is cut off from {others} for {seconds} s")
        self.world.split([victim], others, rule)
        time.sleep(seconds)
        self.world.heal(rule)

    def fault_full(self, rng, seconds):
        victims = list(self.root.servers) if rng.random() < 0.2 else [self.victim(rng)]
        self.world.note(f"  the disks of {victims} are full for {seconds} s")
        for victim in victims:
            victim.fill_disk()
        time.sleep(seconds)
        for victim in victims:
            victim.free_disk()

    def fault_power(self, rng, seconds):
        victims = rng.choice([list(self.world.machines), list(self.root.servers), [self.victim(rng)], [self.victim(rng)]])
        self.world.note(f"  {victims} lose power")
        victims = sorted(victims, key=repr)
        for victim in victims:
            victim.power.acquire()
            victim.send(signal.SIGSTOP)
        enabled = [victim for victim in victims if victim.enabled]
        try:
            for victim in victims:
                victim.cut_power()
            time.sleep(seconds / 3)
            for victim in enabled:
                victim.start()
        finally:
            for victim in victims:
                victim.power.release()
