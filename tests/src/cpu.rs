//! How busy the processors of this machine are.

use anyhow::Context as _;

/// Clock ticks of all processors since the boot.
pub struct Cpu {
    idle: u64,
    all: u64,
}

impl Cpu {
    /// Reads the ticks.
    ///
    /// # Errors
    /// `/proc/stat` cannot be read.
    pub fn now() -> anyhow::Result<Self> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let line = stat.lines().next().context("/proc/stat is empty")?;
        Ok(Self::parse(line))
    }

    fn parse(line: &str) -> Self {
        let ticks: Vec<u64> = line
            .split_whitespace()
            .skip(1)
            .map_while(|n| n.parse().ok())
            .collect();
        Self {
            // idle and iowait.
            idle: ticks.iter().skip(3).take(2).sum(),
            all: ticks.iter().take(8).sum(),
        }
    }

    /// Share of the time that the processors were idle.
    ///
    /// # Errors
    /// `/proc/stat` cannot be read.
    pub fn idle_since(&self) -> anyhow::Result<f64> {
        let now = Self::now()?;
        let part = |ticks: u64| u32::try_from(ticks).map(f64::from);
        Ok(part(now.idle - self.idle)? / part((now.all - self.all).max(1))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_waiting_for_a_disk_counts_as_idle() {
        let cpu = Cpu::parse("cpu  5 0 2 10 80 0 1 2 4 0");
        assert_eq!((cpu.idle, cpu.all), (90, 100));
    }
}
