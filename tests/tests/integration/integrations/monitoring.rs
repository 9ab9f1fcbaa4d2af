//! Health checks, metrics, and the Logger and Debug APIs of the agent.

use anyhow::ensure;
use chancery_tests::example::Example;
use serde_json::Value;

const SECTION: &str = "guides/monitoring.md#an-agents-own-endpoints";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitoring_page_shows_health_log_level_state_and_metrics() -> anyhow::Result<()> {
    let mut example = Example::start(SECTION, "").await?;
    let uid = rustix::process::geteuid().as_raw();
    let entry = example.host.entry(&example.cluster, "/web", uid);
    example
        .cluster
        .create(&example.cluster.nodes()[0], vec![entry])
        .await?;
    example
        .until("chancery-agent api fetch jwt -audience a && chancery-agent api fetch x509")
        .await?;
    ensure!(
        example.run_block("curl -fsS http://127.0.0.1:8080/live")? == r#"{"agent":{}}{"agent":{}}"#
    );

    let shown = example.run_block("chancery-agent logger set")?;
    for part in [
        "Logger Level : debug\nLaunch Level : info\n\nLogger Level : info\n",
        "Cached X.509 SVIDs:              1\n  Cached JWT SVIDs:                1\n",
        "[0] SPIFFE ID:  spiffe://example.org/spire/agent/join_token/",
        "SPIFFE ID:  spiffe://example.org\n",
    ] {
        ensure!(shown.contains(part), "{part} is not in {shown}");
    }
    let socket = "-socketPath run/chancery-agent/admin/api.sock";
    ensure!(example.run("stat -c %a run/chancery-agent/admin/api.sock")? == "1770\n");
    ensure!(!example.host.log().contains("PID attested"));
    let levels = example.run(&format!(
        "chancery-agent logger set -level DEBUG -output json {socket}"
    ))?;
    ensure!(serde_json::from_str::<Value>(&levels)?["current_level"] == "DEBUG");
    example.run("chancery-agent api fetch x509")?;
    example.host.logged("PID attested").await?;

    let metrics = example.run_block("curl -fsS http://127.0.0.1:8080/metrics")?;
    for series in [
        "chancery_agent_cached_svids{type=\"x509\"} 1\n",
        "chancery_agent_rpc_total{method=\"/SpiffeWorkloadAPI/FetchJWTSVID\",code=\"OK\"} ",
        "chancery_agent_server_calls_total{call=\"sign\",code=\"OK\"} 1\n",
        "spire_agent_rpc_workload_api_fetch_jwtsvid{status=\"OK\",host=",
        "spire_agent_rpc_logger_set_log_level_elapsed_time_count{status=\"OK\",host=",
        "spire_agent_workload_api_workload_attestor{attestor=\"unix\",status=\"OK\",host=",
        "process_resident_memory_bytes ",
    ] {
        ensure!(metrics.contains(series), "{series} is not in {metrics}");
    }

    // Without a server the agent is alive, but not ready.
    example.cluster.signal("1", libc::SIGKILL)?;
    example.host.kill()?;
    example.host.run_agent(&[])?;
    let address = example.address(8080);
    example
        .until(&format!("curl -fsS http://{address}/live"))
        .await?;
    let ready = example.run(&format!(
        "curl -sS -w ' %{{http_code}}' http://{address}/ready"
    ))?;
    ensure!(ready.ends_with("yet\"}} 500"), "{ready}");
    ensure!(
        example
            .until(&format!("chancery-agent debug getinfo {socket}"))
            .await?
            .contains("(never)")
    );
    example.finish()
}
