//! Mistakes that `chancery-load` reports before it calls a server.

use std::process::Command;

#[test]
fn hosts_with_a_rate_or_a_short_lifetime_is_a_usage_error() {
    for (args, words) in [
        (["run", "--rate=5"], "each host has its own schedule"),
        (["run", "--set=connections=1"], "must not be set"),
        (["run", "--set=ttl=0s"], "`ttl` must be at least 10s"),
        (["capacity", "--slo=p99=1s"], "use `chancery-load run`"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_chancery-load"))
            .args(args)
            .args(["--scenario=hosts", "--cluster=/nonexistent"])
            .output()
            .expect("the program starts");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains(words),
            "{args:?}: {error}"
        );
    }
}
