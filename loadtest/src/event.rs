//! Runs shell commands during a measurement, for example to stop a server.

use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::process::Process;
use crate::target::{Target, leader};

/// A command and when to run it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Time since the start of the measurement; by default after a third of it.
    pub at: Option<Duration>,
    /// Passed to `sh -c`.
    pub command: String,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExecutedEvent {
    /// Seconds since the start of the run, warm-up included.
    pub at_s: f64,
    /// The command.
    pub command: String,
    /// Why it failed, if it did.
    pub failure: Option<String>,
}

impl Event {
    /// Parses `COMMAND` or `10s:COMMAND`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let timed = text.split_once(':').and_then(|(at, command)| {
            let at = humantime::parse_duration(at.trim()).ok()?;
            Some((at, command))
        });
        let (at, command) = timed.map_or((None, text), |(at, command)| (Some(at), command));
        let command = command.trim().to_owned();
        if command.is_empty() {
            return Err("the command is missing; write '10s: kill -9 $LEADER_PID'".into());
        }
        Ok(Self { at, command })
    }

    /// Runs the command. Returns the reason if it fails. Its errors appear on standard error.
    pub async fn run(&self, environment: &[(String, String)]) -> Option<String> {
        let environment = environment.iter().map(|(name, value)| (name, value));
        let mut command = Command::new("sh");
        command.args(["-c", &self.command]).envs(environment);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true);
        match command.status().await {
            Ok(status) if status.success() => None,
            Ok(status) => Some(status.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }
}

/// Environment variables for commands: `NODE_1_PID` and so on in the order of the servers,
/// `LEADER_PID`, and `FOLLOWER_PID` for the first other server. They show the state before the
/// measurement.
pub async fn environment(target: &Target) -> Vec<(String, String)> {
    let leader = leader(target).await;
    let mut environment = Vec::new();
    let mut has_follower = false;
    for admin in &target.admins {
        let Some(socket) = admin.channel.socket() else {
            continue;
        };
        let Some(process) = Process::serving(socket).await else {
            continue;
        };
        let mut tell = |name: String| environment.push((name, process.pid.to_string()));
        tell(format!("NODE_{}_PID", admin.node + 1));
        if leader == Some(admin.node) {
            tell("LEADER_PID".into());
        } else if !has_follower {
            has_follower = true;
            tell("FOLLOWER_PID".into());
        }
    }
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_a_time_before_the_command() {
        let event = Event::parse("10s: kill -9 $LEADER_PID").expect("is right");
        assert_eq!(event.at, Some(Duration::from_secs(10)));
        assert_eq!(event.command, "kill -9 $LEADER_PID");
        let event = Event::parse("echo a:b").expect("is right");
        assert_eq!((event.at, event.command.as_str()), (None, "echo a:b"));
        assert!(Event::parse("10s: ").is_err());
    }

    #[tokio::test]
    async fn run_of_a_failing_command_returns_its_exit_status() {
        let environment = [("LEADER_PID".to_owned(), "7".to_owned())];
        let run = async |command| {
            Event::parse(command)
                .expect("is right")
                .run(&environment)
                .await
        };
        assert_eq!(run("test $LEADER_PID = 7").await, None);
        assert!(run("exit 3").await.expect("fails").contains('3'));
    }
}
