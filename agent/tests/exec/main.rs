//! Tests `chancery-agent exec` as a process, with a fake Workload API.

mod workload_api;

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{lchown, symlink};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use workload_api::{Pair, WorkloadApi};

/// Prints a line for each signal, and ends on SIGTERM. It prints outside of the trap, because bash
/// drops a signal that arrives while it handles the same one.
const LISTENER: &str = "say() { if [ \"$notified\" ]; then notified=; echo notified; fi; }; \
    trap notified=1 HUP USR1; trap 'say; exit 9' TERM; echo ready; while :; do say; sleep 0.02; done";
/// The flags for a script that reloads in a trap for SIGHUP.
const HANGUP: [&str; 2] = ["-signal", "HUP"];
/// Time limit for each line.
const PATIENCE: Duration = Duration::from_secs(120);

/// A host with a Workload API.
struct Host {
    dir: tempfile::TempDir,
    api: WorkloadApi,
}

impl Host {
    fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let api = WorkloadApi::start(&dir.path().join("api.sock"))?;
        Ok(Self { dir, api })
    }

    /// Folder of the SVID files.
    fn files(&self) -> PathBuf {
        self.dir.path().join("svid")
    }

    fn command(&self, flags: &[&str], command: &[&str]) -> Command {
        let mut exec = Command::new(env!("CARGO_BIN_EXE_chancery-agent"));
        exec.args(["exec", "-socketPath"])
            .arg(self.dir.path().join("api.sock"))
            .arg("-dir")
            .arg(self.files())
            .args(flags)
            .arg("--")
            .args(command)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        exec
    }

    fn start(&self, flags: &[&str], script: &str) -> anyhow::Result<Running> {
        let mut command = self.command(flags, &["bash", "-c", script]);
        let mut process = command
            .env("NOTIFY_SOCKET", self.dir.path().join("notify"))
            .spawn()?;
        let stdout = process.stdout.take().context("its output")?;
        let stderr = process.stderr.take().context("its errors")?;
        Ok(Running {
            process,
            stdout: Lines::of(stdout),
            stderr: Lines::of(stderr),
        })
    }
}

/// A running `exec` with a script as its command.
struct Running {
    process: Child,
    stdout: Lines,
    stderr: Lines,
}

/// Lines of output.
struct Lines(Receiver<String>);

impl Lines {
    fn of(output: impl Read + Send + 'static) -> Self {
        let (tell, lines) = sync_channel(100);
        std::thread::spawn(move || {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            // Ends when the receiver is dropped.
            lines.into_iter().try_for_each(|line| tell.send(line))
        });
        Self(lines)
    }

    /// The next line; `None` at the end.
    fn next(&self) -> anyhow::Result<Option<String>> {
        match self.0.recv_timeout(PATIENCE) {
            Ok(line) => Ok(Some(line)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => bail!("it says nothing for {PATIENCE:?}"),
        }
    }
}

impl Running {
    /// Checks the next line of standard output.
    fn prints(&mut self, wanted: &str) -> anyhow::Result<()> {
        let line = self.stdout.next()?.context("it ended")?;
        ensure!(line == wanted, "{line}");
        Ok(())
    }

    /// Checks the next line of standard error.
    fn says(&mut self, wanted: &str) -> anyhow::Result<()> {
        let line = self.stderr.next()?.context("it ended")?;
        ensure!(line.contains(wanted), "{line}");
        Ok(())
    }

    fn signal(&self, signal: rustix::process::Signal) -> anyhow::Result<()> {
        let pid = rustix::process::Pid::from_child(&self.process);
        Ok(rustix::process::kill_process(pid, signal)?)
    }

    fn exit_code(&mut self) -> anyhow::Result<i32> {
        self.process.wait()?.code().context("an exit code")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            // SIGTERM also ends the command.
            let _ = self.signal(rustix::process::Signal::TERM);
            let _ = self.process.wait();
        }
    }
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

/// Reads the files through one resolved folder, as a program does that opens `current`.
fn read(files: &Path) -> Option<Pair> {
    let folder = files.join("current").canonicalize().ok()?;
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).ok();
    Some((read("svid.pem")?, read("svid.key")?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_writes_the_files_first_and_returns_the_exit_code_of_the_command() -> anyhow::Result<()>
{
    let mut host = Host::new()?;
    // There is no identity yet.
    let mut running = host.start(&[], "cat \"$SVID_CERT\" \"$SVID_KEY\" | sha256sum; exit 7")?;
    running.says("waiting for an identity: rpc error: code = PermissionDenied")?;
    let (certificate, key) = host.api.renew()?;
    let line = running.stdout.next()?.context("it ended")?;
    ensure!(running.exit_code()? == 7);
    ensure!(!host.files().exists(), "files are left");
    let sum = format!("printf %s '{certificate}{key}' | sha256sum");
    let sum = Command::new("bash").args(["-c", &sum]).output()?;
    ensure!(output_text(&sum).trim() == line);

    for (command, code) in [
        (
            &["bash", "-c", "stat -L -c %a \"$SVID_KEY\" | grep -qx 600"][..],
            0,
        ),
        (&["bash", "-c", "kill -KILL $$"], 137),
        (&["bash", "-c", "kill -TERM $$"], 143),
        (&["/nonexistent/program"], 127),
        (&["/etc/passwd"], 126),
        // Flags after "--" belong to the command.
        (&["test", "-n", "-socketPath"], 0),
    ] {
        let output = host.command(&[], command).output()?;
        ensure!(
            output.status.code() == Some(code),
            "{command:?}: {}",
            output_text(&output)
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_without_the_requested_identity_does_not_start_the_command() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let flags = ["-hint", "another", "-timeout", "300ms"];
    let output = host.command(&flags, &["echo", "started"]).output()?;
    let text = output_text(&output);
    ensure!(output.status.code() == Some(1), "{text}");
    ensure!(
        text.contains(r#"the hint "another"; it has spiffe://"#) && !text.contains("started"),
        "{text}"
    );

    let mut waiting = host.start(&["-hint", "another"], "echo started")?;
    waiting.says("it has spiffe://")?;
    waiting.signal(rustix::process::Signal::TERM)?;
    ensure!(waiting.exit_code()? == 143);
    ensure!(waiting.stdout.next()?.is_none(), "it started");
    Ok(())
}

#[test]
fn exec_with_an_invalid_spiffe_id_fails_at_once() -> anyhow::Result<()> {
    let output = Command::new(env!("CARGO_BIN_EXE_chancery-agent"))
        .args(["exec", "-socketPath", "/nonexistent", "-timeout", "1s"])
        .args(["-spiffeID", "zz", "--", "true"])
        .output()?;
    let text = output_text(&output);
    ensure!(!output.status.success(), "{text}");
    ensure!(text.contains("write a whole SPIFFE ID"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_inside_another_exec_passes_on_none_of_its_files() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let mut exec = host.command(&[], &["bash", "-c", "echo ${!SVID_*}"]);
    let outer = ["JWT", "COMBINED", "PKCS12", "JWKS", "JWT_BUNDLE"];
    let output = exec
        .envs(outer.map(|name| (format!("SVID_{name}"), "/outer")))
        .output()?;
    assert_eq!(output_text(&output), "SVID_BUNDLE SVID_CERT SVID_KEY\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_after_ctrl_c_removes_its_files_and_ends_by_the_signal() -> anyhow::Result<()> {
    let interrupt = rustix::process::Signal::INT;
    let mut host = Host::new()?;
    host.api.renew()?;
    let mut exec = host.command(&[], &["cat"]);
    let mut process = exec.stdin(Stdio::piped()).process_group(0).spawn()?;
    let mut input = process.stdin.take().context("its input")?;
    input.write_all(b"ready\n")?;
    let mut running = Running {
        stdout: Lines::of(process.stdout.take().context("its output")?),
        stderr: Lines::of(std::io::empty()),
        process,
    };
    running.prints("ready")?;
    // As a terminal does.
    let group = rustix::process::Pid::from_child(&running.process);
    rustix::process::kill_process_group(group, interrupt)?;
    ensure!(running.process.wait()?.signal() == Some(interrupt.as_raw()));
    ensure!(!host.files().exists(), "files are left");

    let mut waiting = host.start(&["-hint", "another"], "true")?;
    waiting.says("it has spiffe://")?;
    waiting.signal(interrupt)?;
    ensure!(waiting.process.wait()?.signal() == Some(interrupt.as_raw()));
    // Without the signal, it is an ordinary exit code.
    ensure!(host.start(&[], "exit 130")?.exit_code()? == 130);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_renewal_creates_a_deleted_private_folder_again() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let mut running = host.start(&HANGUP, LISTENER)?;
    running.prints("ready")?;
    std::fs::remove_dir_all(host.files())?;
    let pair = host.api.renew()?;
    running.prints("notified")?;
    ensure!(read(&host.files()) == Some(pair));
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 9);
    ensure!(!host.files().exists(), "files are left");
    ensure!(running.stderr.next()?.is_none(), "it warned");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_forwards_signals_and_sends_one_for_each_renewal() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let mut running = host.start(&HANGUP, LISTENER)?;
    running.prints("ready")?;
    running.signal(rustix::process::Signal::USR1)?;
    running.prints("notified")?;
    for _ in 0..3 {
        let pair = host.api.renew()?;
        running.prints("notified")?;
        ensure!(
            read(&host.files()) == Some(pair),
            "notified before the files are there"
        );
    }
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 9);

    // SIGHUP would end this command.
    let mut deaf = host.start(&[], "echo ready; exec sleep 1000")?;
    deaf.prints("ready")?;
    host.api.renew()?;
    deaf.says("SIGHUP is not sent")?;
    deaf.signal(rustix::process::Signal::TERM)?;
    ensure!(deaf.exit_code()? == 143);

    let mut restarted = host.start(&["-restart"], "echo started; exec sleep 1000")?;
    for _ in 0..3 {
        restarted.prints("started")?;
        host.api.renew()?;
    }
    restarted.prints("started")?;
    restarted.signal(rustix::process::Signal::TERM)?;
    ensure!(restarted.exit_code()? == 143);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_script_with_a_trap_gets_no_default_signal_and_a_warning() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let mut running = host.start(&[], LISTENER)?;
    running.prints("ready")?;
    host.api.renew()?;
    running.says("use -signal HUP if it reloads on that signal")?;
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 9);
    ensure!(running.stdout.next()?.is_none(), "it was notified");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_blames_the_renewal_only_if_nobody_stopped_the_command() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    for (end, code, is_blamed) in [
        ("trap - HUP; kill -HUP $$", 129, true),
        ("kill -TERM $$", 143, false),
    ] {
        let script = format!("trap '{end}' HUP; echo ready; while sleep 0.02; do :; done");
        let mut running = host.start(&HANGUP, &script)?;
        running.prints("ready")?;
        host.api.renew()?;
        ensure!(running.exit_code()? == code);
        let said = running.stderr.next()?.unwrap_or_default();
        ensure!(
            said.contains("ended after the signal") == is_blamed,
            "{end}: {said}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_renewal_during_the_start_is_signalled_once_the_command_handles_it()
-> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let go = host.dir.path().join("go");
    // Bash catches SIGHUP only after `trap`.
    let script = format!("echo starting; until [ -e {go:?} ]; do sleep 0.02; done; {LISTENER}");
    let mut running = host.start(&HANGUP, &script)?;
    running.prints("starting")?;
    host.api.renew()?;
    running.says("SIGHUP is not sent until")?;
    std::fs::write(go, "")?;
    running.prints("ready")?;
    running.prints("notified")?;
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 9);
    ensure!(running.stdout.next()?.is_none(), "it was notified twice");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_with_a_reload_command_repeats_it_until_it_succeeds() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let tried = host.dir.path().join("tried");
    let reload = format!(
        "[ -e {0} ] || {{ touch {0}; exit 3; }}; openssl x509 -in \"$SVID_CERT\" -noout -ext subjectAltName >&2",
        tried.display()
    );
    let mut running = host.start(&["-reload", &reload], "echo ready; exec sleep 1000")?;
    running.prints("ready")?;
    ensure!(!tried.exists(), "the command ran before a renewal");
    host.api.renew()?;
    running.says("-reload: exit status: 3; trying again in 1s")?;
    running.says("X509v3 Subject Alternative Name")?;
    running.says("URI:spiffe://example.org/workload")?;
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 143);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_as_process_1_reaps_orphans() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let script = "orphan=$(sleep 0.05 > /dev/null & echo $!); \
        for _ in {1..500}; do [ -e /proc/$orphan ] || exit 9; sleep 0.02; done; cat /proc/$orphan/status";
    let exec = host.command(&[], &["bash", "-c", script]);
    let output = Command::new("unshare")
        .args(["--pid", "--fork", "--mount-proc"])
        .arg(exec.get_program())
        .args(exec.get_args())
        .output()?;
    ensure!(output.status.code() == Some(9), "{}", output_text(&output));
    ensure!(!host.files().exists(), "files are left");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_during_renewals_never_mixes_keys_and_certificates() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    let mut pairs = vec![host.api.renew()?];
    let mut running = host.start(&HANGUP, LISTENER)?;
    running.prints("ready")?;
    let is_over = AtomicBool::new(false);
    let files = host.files();
    let found = std::thread::scope(|scope| -> anyhow::Result<Vec<Pair>> {
        let reader = scope.spawn(|| {
            let mut found = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                found.extend(read(&files));
                found.dedup();
            }
            found
        });
        let renewed = (0..20).try_for_each(|_| {
            pairs.push(host.api.renew()?);
            running.prints("notified")
        });
        is_over.store(true, Ordering::Relaxed);
        let found = reader.join().ok().context("the reader failed")?;
        renewed.map(|()| found)
    })?;
    ensure!(found.len() > 1, "the reader saw no renewal");
    ensure!(
        found.iter().all(|pair| pairs.contains(pair)),
        "a key beside another certificate"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_while_the_agent_restarts_keeps_the_files_and_reconnects() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    let pair = host.api.renew()?;
    let mut running = host.start(&HANGUP, LISTENER)?;
    running.prints("ready")?;
    host.api.stop().await?;
    running.says("keeping the current files: ")?;
    ensure!(read(&host.files()) == Some(pair));
    let pair = host.api.renew()?;
    host.api.serve()?;
    running.prints("notified")?;
    ensure!(read(&host.files()) == Some(pair));

    // An unchanged SVID causes no signal.
    host.api.stop().await?;
    host.api.serve()?;
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 9);
    ensure!(running.stdout.next()?.is_none(), "notified of nothing");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_restart_and_stop_wait_for_the_program_of_a_script() -> anyhow::Result<()> {
    let program = "bash -c 'trap \"sleep 0.2; echo stopped; exit\" TERM; echo started; \
        for _ in {1..1000}; do sleep 0.02; done'";
    // The second script has a trap in its first run, which the shell delays until the program ends.
    for prefix in [":", "mkdir first && trap exit TERM"] {
        let mut host = Host::new()?;
        host.api.renew()?;
        let script = format!(
            "cd {}; {prefix}; {program}; exit",
            host.dir.path().display()
        );
        let mut running = host.start(&["-restart"], &script)?;
        running.prints("started")?;
        host.api.renew()?;
        running.prints("stopped")?;
        running.prints("started")?;
        running.signal(rustix::process::Signal::TERM)?;
        running.prints("stopped")?;
        ensure!(running.exit_code()? == 143);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_under_systemd_shows_the_current_error_as_its_status() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    let manager = UnixDatagram::bind(host.dir.path().join("notify"))?;
    manager.set_read_timeout(Some(PATIENCE))?;
    let shows = |wanted: &str| loop {
        let mut message = [0; 1024];
        manager.recv(&mut message).context(wanted.to_owned())?;
        if String::from_utf8_lossy(&message).contains(wanted) {
            return anyhow::Ok(());
        }
    };
    host.api.stop().await?;
    let text = output_text(&host.command(&["-timeout", "1s"], &["true"]).output()?);
    ensure!(text.contains("within 1s; no agent serves"), "{text}");

    let file = host.dir.path().join("pid").display().to_string();
    let mut running = host.start(&["-notify", "-pidFile", &file], LISTENER)?;
    shows("check that the agent runs")?;
    host.api.serve()?;
    shows("check that a registration entry matches")?;
    host.api.renew()?;
    running.prints("ready")?;
    host.api.renew()?;
    shows("Cannot reload: -pidFile")?;
    std::fs::write(file, running.process.id().to_string())?;
    shows("Keeping the SVID files renewed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_default_signal_reaches_a_known_program_but_not_its_launcher() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let nginx = host.dir.path().join("nginx");
    let script = format!(
        "cp $BASH {nginx:?}; trap 'echo launcher' HUP; {nginx:?} -c \"$(cat <<'END'\n{LISTENER}\nEND\n)\" & wait"
    );
    let mut running = host.start(&[], &script)?;
    running.prints("ready")?;
    host.api.renew()?;
    running.prints("notified")?;
    // As the upgrade of its package does.
    std::fs::remove_file(nginx)?;
    host.api.renew()?;
    running.prints("notified")?;
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 143);
    ensure!(running.stdout.next()?.is_none(), "the launcher got it");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_pid_file_asks_for_the_signal() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let file = host.dir.path().join("pid").display().to_string();
    let script = format!("echo $$ > {file}; {LISTENER}");
    let mut running = host.start(&["-pidFile", &file], &script)?;
    running.prints("ready")?;
    host.api.renew()?;
    running.prints("notified")?;
    running.signal(rustix::process::Signal::TERM)?;
    ensure!(running.exit_code()? == 9);
    ensure!(running.stderr.next()?.is_none(), "it warned");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_with_other_identities_keeps_the_one_that_it_started_with() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let mut running = host.start(&HANGUP, LISTENER)?;
    running.prints("ready")?;
    let own = host.api.renew_all(&["other", "workload"])?.pop();
    running.prints("notified")?;
    ensure!(read(&host.files()) == own);
    host.api.renew_all(&["other"])?;
    running.says("no longer gets spiffe://example.org/workload")?;
    ensure!(read(&host.files()) == own);
    let own = host.api.renew_all(&["other", "workload"])?.pop();
    running.prints("notified")?;
    ensure!(read(&host.files()) == own);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_write_to_the_files_of_another_identity_fails_while_its_exec_runs()
-> anyhow::Result<()> {
    let mut host = Host::new()?;
    let pairs = host.api.renew_all(&["web", "db"])?;
    let exec = |name: &str| {
        let mut exec = Command::new(env!("CARGO_BIN_EXE_chancery-agent"));
        exec.args(["exec", "-spiffeID", &format!("spiffe://example.org/{name}")])
            .arg("-socketPath")
            .arg(host.dir.path().join("api.sock"))
            .arg("-write")
            .arg(host.files());
        exec
    };
    let key = || std::fs::read_to_string(host.files().join("svid.key"));
    // The command ends with its input, also after `exec` is killed.
    let mut process = exec("web")
        .args(["--", "sh", "-c", "echo ready; read -r line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut web = Running {
        stdout: Lines::of(process.stdout.take().context("its output")?),
        stderr: Lines::of(std::io::empty()),
        process,
    };
    web.prints("ready")?;

    for flags in [&["-once"][..], &["--", "true"]] {
        let output = exec("db").args(flags).output()?;
        let text = output_text(&output);
        ensure!(!output.status.success(), "{text}");
        ensure!(text.contains("for spiffe://example.org/web"), "{text}");
        ensure!(key()? == pairs[0].1);
    }
    // The same identity may share the files, and another one the folder and the bundle.
    ensure!(exec("web").arg("-once").status()?.success());
    let own_names = ["-once", "-certFile", "db.pem", "-keyFile", "db.key"];
    ensure!(exec("db").args(own_names).status()?.success());

    web.process.kill()?;
    web.process.wait()?;
    ensure!(exec("db").arg("-once").status()?.success());
    ensure!(key()? == pairs[1].1);
    ensure!(
        std::fs::read_dir(host.files())?.count() == 5,
        "a claim is left"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_while_its_log_blocks_renews() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let (mut log, _reader) = UnixStream::pair()?;
    log.set_nonblocking(true)?;
    while log.write(&[b'x'; 512]).is_ok() {}
    log.set_nonblocking(false)?;
    // The command handles no signal, so the first renewal causes a warning.
    let script = "while :; do tail -n 2 $SVID_CERT | head -n 1; sleep 0.02; done";
    let mut command = host.command(&[], &["bash", "-c", script]);
    let mut process = command.stderr(OwnedFd::from(log)).spawn()?;
    let running = Running {
        stdout: Lines::of(process.stdout.take().context("its output")?),
        stderr: Lines::of(std::io::empty()),
        process,
    };
    running.stdout.next()?;
    for _ in 0..3 {
        let (certificate, _) = host.api.renew()?;
        let wanted = certificate.lines().nth_back(1);
        let mut lines = (0..3_000).map_while(|_| running.stdout.next().ok().flatten());
        ensure!(lines.any(|line| Some(&*line) == wanted), "no renewal");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_as_root_follows_no_link_of_another_user() -> anyhow::Result<()> {
    let mut host = Host::new()?;
    host.api.renew()?;
    let other = tempfile::tempdir()?;
    let folder = host.files().display().to_string();
    let write = || {
        Command::new(env!("CARGO_BIN_EXE_chancery-agent"))
            .args(["exec", "-once", "-write", &folder, "-socketPath"])
            .arg(host.dir.path().join("api.sock"))
            .output()
    };
    symlink(other.path(), &folder)?;
    lchown(&folder, Some(65534), None)?;
    for output in [write()?, host.command(&[], &["true"]).output()?] {
        let text = output_text(&output);
        ensure!(text.contains("belongs to user 65534"), "{text}");
    }
    ensure!(std::fs::read_dir(other.path())?.count() == 0);

    // Root's own link is followed. A link in the folder is replaced, even one to a device.
    lchown(&folder, Some(0), None)?;
    let key = other.path().join("svid.key");
    symlink("/dev/null", &key)?;
    ensure!(write()?.status.success());
    ensure!(key.symlink_metadata()?.is_file());
    Ok(())
}
