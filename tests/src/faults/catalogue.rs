//! Every fault by name: what it does, which cluster it needs, and whether it is in the default set
//! of a run.

use std::time::Duration;

use super::clock::{Setting, WrongClock};
use super::cluster::Shape;
use super::descriptors::NoDescriptors;
use super::disks::{FullDisk, Sync, TamperedSync};
use super::hosts::{AgentClock, AgentDisk, LongOutage};
use super::injection::Injection;
use super::lab::Drop;
use super::old_disk::OldDisk;
use super::pair::{self, Tool};
use super::partitions::{Firewall, Loss, Partition, apart};
use super::power::PowerLoss;
use super::processes::{Kill, KillDuring, Pause};
use super::random::Random;
use super::services::{DnsOutage, HangingAudit, HangingHsm};
use super::shaper::{Link, Shaped};

/// Input for choosing a fault's victims.
pub struct Situation {
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Current leader.
    pub leader: usize,
    /// How often this fault was injected before; faults with several forms take turns.
    pub turn: usize,
    /// Random numbers from the seed.
    pub random: Random,
}

impl Situation {
    /// A random follower.
    fn follower(&mut self) -> usize {
        let step = 1 + self.random.below(self.nodes - 1);
        (self.leader + step) % self.nodes
    }

    /// Of a fault of the network: the form that `cluster status` must notice, in even turns.
    fn is_severe(&self) -> bool {
        self.turn.is_multiple_of(2)
    }

    /// All other nodes.
    fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes).filter(|n| *n != node).collect()
    }

    /// The leader in even turns, a follower in odd ones.
    fn either(&mut self) -> (usize, &'static str) {
        if self.turn.is_multiple_of(2) {
            (self.leader, "the leader")
        } else {
            (self.follower(), "a follower")
        }
    }
}

type Aim = fn(&mut Situation) -> Box<dyn Injection>;

/// A fault of the catalogue.
pub struct Fault {
    /// Its name on the command line and in the table.
    pub name: &'static str,
    /// What it does.
    pub what: &'static str,
    /// The cluster that it needs, with the default number of nodes.
    pub shape: Shape,
    /// Minimum and maximum duration in milliseconds.
    pub hold_ms: (usize, usize),
    /// Whether `--nodes` may change the number of nodes.
    pub any_size: bool,
    /// `None` if it is not part of pairs, because it is a combination or needs its own cluster.
    pub tool: Option<Tool>,
    aim: Aim,
}

impl Fault {
    /// The fault with its victims, and its duration.
    pub fn aim(&self, situation: &mut Situation) -> (Box<dyn Injection>, Duration) {
        let injection = (self.aim)(situation);
        let hold = situation.random.ms(self.hold_ms.0, self.hold_ms.1);
        (injection, hold)
    }
}

const USUAL: Shape = Shape::usual(3);

const fn fault(
    name: &'static str,
    what: &'static str,
    tool: Option<Tool>,
    hold_ms: (usize, usize),
    aim: Aim,
) -> Fault {
    Fault {
        name,
        what,
        shape: USUAL,
        hold_ms,
        any_size: true,
        tool,
        aim,
    }
}

/// Seconds without a quorum after which the nodes of [`FIVE`] stop issuing.
const LIMIT_S: u64 = 4;

const CLOCKS: Shape = Shape {
    own_clocks: true,
    ..USUAL
};

const SERVICES: Shape = Shape {
    outside_services: true,
    ..USUAL
};

const FIVE: Shape = Shape {
    nodes: 5,
    stale_limit_s: Some(LIMIT_S),
    ..USUAL
};

fn kill(victims: Vec<usize>, whom: &str) -> Box<dyn Injection> {
    let whom = format!("{whom} {victims:?}");
    Box::new(Kill { victims, whom })
}

fn power_loss(s: &mut Situation) -> Box<dyn Injection> {
    let (victims, whom) = match s.turn % 4 {
        0 => (vec![s.leader], "the leader"),
        1 => (vec![s.follower()], "a follower"),
        2 => {
            let spared = s.follower();
            (s.others(spared), "all but a follower")
        }
        _ => ((0..s.nodes).collect(), "every node"),
    };
    Box::new(PowerLoss::new(victims, whom, &s.random))
}

fn alone(situation: &Situation, node: usize, who: &str) -> Box<dyn Injection> {
    Box::new(Partition {
        drops: apart(&[vec![node], situation.others(node)]),
        without_quorum: vec![node],
        silent: vec![node],
        whom: format!("{who}, node {node}, is cut off from its peers"),
    })
}

fn partition(s: &mut Situation) -> Box<dyn Injection> {
    match s.turn % 3 {
        0 => alone(s, s.leader, "the leader"),
        1 => {
            let follower = s.follower();
            alone(s, follower, "a follower")
        }
        _ => {
            let all: Vec<usize> = (0..s.nodes).collect();
            let groups: Vec<Vec<usize>> = all.iter().map(|n| vec![*n]).collect();
            Box::new(Partition {
                drops: apart(&groups),
                without_quorum: all.clone(),
                silent: all,
                whom: "every node is alone".into(),
            })
        }
    }
}

fn one_way(s: &mut Situation) -> Box<dyn Injection> {
    let (node, who) = s.either();
    let others = s.others(node);
    let deaf = (s.turn / 2).is_multiple_of(2);
    let drops = others.into_iter().map(|other| {
        if deaf {
            Drop {
                at: node,
                from: other,
            }
        } else {
            Drop {
                at: other,
                from: node,
            }
        }
    });
    let how = if deaf {
        "hears nobody"
    } else {
        "is heard by nobody"
    };
    Box::new(Partition {
        drops: drops.collect(),
        without_quorum: vec![node],
        silent: vec![node],
        whom: format!("{who}, node {node}, {how}"),
    })
}

fn bridge(s: &mut Situation) -> Box<dyn Injection> {
    let (a, who) = if s.turn.is_multiple_of(2) {
        (s.leader, "the leader and a follower")
    } else {
        (s.follower(), "two followers")
    };
    let c = s
        .others(a)
        .into_iter()
        .find(|n| *n != s.leader)
        .unwrap_or(a);
    let drops = vec![Drop { at: a, from: c }, Drop { at: c, from: a }];
    Box::new(Partition {
        drops,
        without_quorum: vec![a, c],
        silent: Vec::new(),
        whom: format!("{who}, nodes {a} and {c}, are cut off from each other"),
    })
}

fn delay(s: &mut Situation) -> Box<dyn Injection> {
    let link = Link {
        delay: if s.is_severe() {
            s.random.ms(80, 120)
        } else {
            s.random.ms(10, 60)
        },
        jitter: Duration::from_millis(5),
        lost: 0,
        twice: 0,
    };
    Box::new(Shaped::new(link, &mut s.random))
}

fn reorder(s: &mut Situation) -> Box<dyn Injection> {
    let link = Link {
        delay: Duration::from_millis(2),
        jitter: if s.is_severe() {
            s.random.ms(160, 200)
        } else {
            s.random.ms(20, 80)
        },
        lost: 10,
        twice: 30,
    };
    Box::new(Shaped::new(link, &mut s.random))
}

fn slow_sync(s: &mut Situation) -> Box<dyn Injection> {
    let (victim, who) = s.either();
    let by = s.random.ms(100, 400);
    Box::new(TamperedSync::new(victim, who, Sync::Slow(by)))
}

fn lagging_follower(s: &mut Situation) -> Box<dyn Injection> {
    let by = Duration::from_millis([50, 1_000][s.turn % 2]);
    Box::new(TamperedSync::new(
        s.follower(),
        "a follower",
        Sync::Slow(by),
    ))
}

fn pause(s: &mut Situation) -> Box<dyn Injection> {
    let (victim, who) = s.either();
    let whom = format!("{who}, node {victim}");
    Box::new(Pause { victim, whom })
}

fn failed_sync(s: &mut Situation) -> Box<dyn Injection> {
    let (victim, who) = s.either();
    let n = 1 + s.random.below(5);
    Box::new(TamperedSync::new(victim, who, Sync::Fails(n)))
}

fn full_disk(s: &mut Situation) -> Box<dyn Injection> {
    let (victim, who) = s.either();
    let whom = format!("{who}, node {victim}");
    Box::new(FullDisk { victim, whom })
}

fn clock(s: &mut Situation, settings: &[Setting]) -> Box<dyn Injection> {
    let (victim, who) = s.either();
    let setting = settings[s.turn / 2 % settings.len()];
    Box::new(WrongClock::new(victim, who, setting))
}

fn clock_near(s: &mut Situation) -> Box<dyn Injection> {
    let settings = [
        Setting::Off(2),
        Setting::Off(-2),
        Setting::Drifts(0.5),
        Setting::Drifts(-0.5),
    ];
    clock(s, &settings)
}

fn clock_far(s: &mut Situation) -> Box<dyn Injection> {
    let settings = [3_600, -3_600, 31_536_000].map(Setting::Off);
    clock(s, &settings)
}

fn clock_tie(s: &mut Situation) -> Box<dyn Injection> {
    let fault = clock(s, &[-7_200, 7_200].map(Setting::Off));
    let last = (0..s.nodes).rfind(|node| !fault.mute().contains(node));
    let kill = kill(Vec::from_iter(last), "node");
    Box::new(KillDuring { fault, kill })
}

fn slow_election(s: &mut Situation) -> Box<dyn Injection> {
    let slow = Sync::Slow(Duration::from_millis(500));
    Box::new(KillDuring {
        fault: Box::new(TamperedSync::new(s.follower(), "a follower", slow)),
        kill: kill(vec![s.leader], "the leader"),
    })
}

fn no_descriptors(s: &mut Situation) -> Box<dyn Injection> {
    let (victim, who) = s.either();
    Box::new(NoDescriptors::new(victim, who))
}

fn leader_and_one(s: &mut Situation) -> Box<dyn Injection> {
    let pair = vec![s.leader, s.follower()];
    let rest = (0..s.nodes).filter(|n| !pair.contains(n)).collect();
    Box::new(Partition {
        drops: apart(&[pair.clone(), rest]),
        without_quorum: pair.clone(),
        silent: pair.clone(),
        whom: format!("the leader and a follower, nodes {pair:?}, are cut off together"),
    })
}

/// The catalogue, in the order of a run. Kills come late: a node that starts again serves agents
/// only after they had time to receive an authority that is as new as the cluster.
pub const FAULTS: &[Fault] = &[
    fault(
        "pause",
        "SIGSTOP of the leader or of a follower, in turns, for 0.5 to 4 s",
        Some(Tool::Process),
        (500, 4_000),
        pause,
    ),
    fault(
        "hang",
        "the same for longer than a change may take to reach the workloads",
        Some(Tool::Process),
        (12_000, 13_000),
        pause,
    ),
    fault(
        "follower-lags",
        "each sync of a follower takes 50 ms or 1 s longer, in turns",
        Some(Tool::Process),
        (12_000, 13_000),
        lagging_follower,
    ),
    fault(
        "partition",
        "the leader alone, a follower alone, every node alone, in turns",
        Some(Tool::Firewall),
        (2_000, 4_000),
        partition,
    ),
    fault(
        "leader-cut-off",
        "the leader is cut off from its peers, not from its clients",
        Some(Tool::Firewall),
        (2_500, 4_500),
        |s| alone(s, s.leader, "the leader"),
    ),
    fault(
        "follower-cut-off",
        "a follower is cut off from its peers for many polls of the agents",
        // Pairs have it as a form of `partition`.
        None,
        (12_000, 13_000),
        |s| {
            let follower = s.follower();
            alone(s, follower, "a follower")
        },
    ),
    fault(
        "one-way",
        "packets are lost in one direction: to or from the leader, to or from a follower",
        Some(Tool::Firewall),
        (2_500, 4_500),
        one_way,
    ),
    fault(
        "leader-firewalled",
        "no peer can call the leader, but its own calls work",
        Some(Tool::Firewall),
        (12_000, 13_000),
        |s| Box::new(Firewall { leader: s.leader }),
    ),
    fault(
        "bridge",
        "two of the nodes are cut off from each other, a third one reaches both",
        Some(Tool::Firewall),
        (2_000, 4_000),
        bridge,
    ),
    fault(
        "loss",
        "5 to 25 % of the packets between peers are lost",
        Some(Tool::Firewall),
        (2_500, 4_500),
        |s| {
            let percent = u32::try_from(5 + s.random.below(20)).unwrap_or(5);
            let probability = if s.is_severe() {
                Loss::SEVERE
            } else {
                f64::from(percent) / 100.0
            };
            Box::new(Loss { probability })
        },
    ),
    fault(
        "delay",
        "packets between peers take 10 to 125 ms",
        Some(Tool::Shaper),
        (2_500, 4_500),
        delay,
    ),
    fault(
        "reorder",
        "packets between peers overtake each other, come twice, are lost",
        Some(Tool::Shaper),
        (2_500, 4_500),
        reorder,
    ),
    fault(
        "kill-one",
        "SIGKILL of the leader or of a follower, in turns",
        Some(Tool::Process),
        (500, 2_000),
        |s| {
            let (node, who) = s.either();
            kill(vec![node], who)
        },
    ),
    fault(
        "kill-leader",
        "SIGKILL of the leader",
        Some(Tool::Process),
        (500, 2_000),
        |s| kill(vec![s.leader], "the leader"),
    ),
    fault(
        "kill-all",
        "SIGKILL of every node at the same moment",
        Some(Tool::Process),
        (200, 800),
        |s| kill((0..s.nodes).collect(), "every node"),
    ),
    fault(
        "power-loss",
        "the leader, a follower, a majority or all are killed, and their disks forget what was not synced",
        Some(Tool::Process),
        (200, 800),
        power_loss,
    ),
    fault(
        "old-disk",
        "every node loses power, and the disk of the leader or of a follower is put back to an older copy",
        // Beside a second fault, a confirmed write may be left on one disk only.
        None,
        (200, 800),
        |s| {
            let (victim, who) = s.either();
            let whom = format!("{who}, node {victim}");
            let random = s.random.clone();
            Box::new(OldDisk {
                victim,
                nodes: s.nodes,
                whom,
                random,
            })
        },
    ),
    fault(
        "sync-slow",
        "each sync of the leader or of a follower takes 0.1 to 0.4 s longer",
        Some(Tool::Process),
        (2_500, 4_500),
        slow_sync,
    ),
    fault(
        "slow-election",
        "SIGKILL of the leader while each sync of a follower takes 0.5 s longer",
        None,
        (14_000, 15_000),
        slow_election,
    ),
    fault(
        "sync-fails",
        "a sync of the leader or of a follower fails with EIO",
        Some(Tool::Process),
        (2_500, 4_500),
        failed_sync,
    ),
    fault(
        "descriptors",
        "the leader or a follower can open no more files",
        Some(Tool::Process),
        (2_500, 4_500),
        no_descriptors,
    ),
    Fault {
        shape: CLOCKS,
        ..fault(
            "clock",
            "the wall clock of the leader or of a follower is off by seconds, or drifts",
            Some(Tool::Clock),
            (2_500, 4_500),
            clock_near,
        )
    },
    Fault {
        shape: CLOCKS,
        ..fault(
            "clock-far",
            "the wall clock of the leader or of a follower is off by an hour or a year",
            Some(Tool::Clock),
            (4_000, 5_500),
            clock_far,
        )
    },
    Fault {
        shape: CLOCKS,
        ..fault(
            "clock-tie",
            "SIGKILL of a node while the wall clock of another one is off by two hours",
            None,
            (8_000, 9_000),
            clock_tie,
        )
    },
    Fault {
        shape: Shape {
            small_disks: true,
            ..USUAL
        },
        ..fault(
            "disk-full",
            "the disk of the leader or of a follower is full",
            Some(Tool::Process),
            (2_500, 4_500),
            full_disk,
        )
    },
    fault(
        "audit-hangs",
        "writes to the audit log of the leader or of a follower hang",
        Some(Tool::Process),
        (12_000, 13_000),
        |s| {
            Box::new(HangingAudit {
                victim: s.either().0,
                tracer: None,
            })
        },
    ),
    fault(
        "agent-disk-hangs",
        "writes to the state and the log of an agent hang",
        Some(Tool::AgentDisk),
        (12_000, 13_000),
        |_| Box::<AgentDisk>::default(),
    ),
    Fault {
        shape: CLOCKS,
        ..fault(
            "agent-clock",
            "the wall clock of an agent is two hours ahead or behind",
            Some(Tool::AgentClock),
            (10_000, 11_000),
            |s| Box::new(AgentClock([7_200, -7_200][s.turn % 2])),
        )
    },
    Fault {
        shape: SERVICES,
        ..fault(
            "hsm-hangs",
            "every signature of the leader or of a follower hangs",
            Some(Tool::Hsm),
            (12_000, 13_000),
            |s| Box::new(HangingHsm(s.either().0)),
        )
    },
    Fault {
        shape: SERVICES,
        ..fault(
            "dns-outage",
            "no name resolves, and the connections between peers break once",
            Some(Tool::Names),
            (5_000, 6_000),
            |_| Box::new(DnsOutage),
        )
    },
    Fault {
        shape: Shape {
            returns: true,
            ..USUAL
        },
        ..fault(
            "long-outage",
            "every node is down until the SVIDs of agents and department have expired",
            None,
            (1_000, 2_000),
            |_| Box::<LongOutage>::default(),
        )
    },
    Fault {
        shape: Shape {
            own_clocks: true,
            small_disks: true,
            ..SERVICES
        },
        ..fault(
            "pair",
            "two of the faults above, which the seed selects",
            None,
            (12_000, 13_000),
            pair::aim,
        )
    },
    Fault {
        shape: FIVE,
        any_size: false,
        ..fault(
            "two-cut-off",
            "of five, the leader and a follower are cut off together for longer than they may issue",
            None,
            (7_000, 8_000),
            leader_and_one,
        )
    },
];

/// The rounds of `make reliability`.
pub const FULL_COUNTS: &str = "pause=20,hang=12,follower-lags=12,\
    partition=12,leader-cut-off=12,follower-cut-off=12,one-way=12,bridge=12,loss=12,delay=12,reorder=12,\
    leader-firewalled=12,slow-election=12,clock-tie=12,audit-hangs=6,hsm-hangs=6,dns-outage=4,\
    agent-clock=6,agent-disk-hangs=6,long-outage=4,pair=100,\
    kill-one=200,kill-leader=100,kill-all=50,power-loss=100,sync-slow=12,sync-fails=12,descriptors=12,\
    old-disk=12,clock=12,clock-far=12,disk-full=12,two-cut-off=12,bans=5000,signing=60";

/// A fault by name.
pub fn find(name: &str) -> Option<&'static Fault> {
    FAULTS.iter().find(|f| f.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_counts_name_every_fault() {
        let counts = FULL_COUNTS.split(',').filter_map(|c| c.split_once('='));
        let named: Vec<_> = counts.map(|(name, _)| name).collect();
        for fault in FAULTS {
            assert!(named.contains(&fault.name), "{} has no rounds", fault.name);
        }
    }
}
