//! nginx, HAProxy and Redis with files that `exec` renews.

use anyhow::ensure;
use chancery_tests::example::Example;

/// Runs a section's server and client, replaces the authority, and runs the client again. That works
/// only if the server has read its new SVID and the new bundle.
async fn serves_after_a_rotation(program: &str, configuration: &str) -> anyhow::Result<()> {
    let section = format!("guides/agent/services.md#{program}");
    let mut example = Example::start(&section, "").await?;
    example.run_block("# On a node")?;
    example.write(configuration)?;
    if program == "nginx" {
        // `tests/parts/services` runs these blocks, with Debian's nginx.conf.
        example.block("# /etc/systemd")?;
        example.block("systemctl")?;
        let pid = example.path("run/nginx.pid");
        let main = format!(
            "pid {}; events {{}} http {{ access_log off; include conf.d/*; }}",
            pid.display()
        );
        std::fs::write(example.path("etc/nginx/nginx.conf"), main)?;
    }
    let (server, client) = (example.block("# The server")?, example.block("# A client")?);
    let server = example.spawn(&server.replace("\nchancery-agent", "\nexec chancery-agent"))?;
    ensure!(example.until(&client).await?.starts_with("hello"));
    if program != "redis" {
        let other = client.replace("org/shop", "org/web");
        let refused = example.run(&other).err().map(|error| error.to_string());
        ensure!(
            refused.as_ref().is_some_and(|error| error.contains("403")),
            "{refused:?}"
        );
    }
    example.rotate(async || Ok(()), async || Ok(())).await?;
    let roots = "chancery-agent exec -- sh -c 'grep -c BEGIN $SVID_BUNDLE'";
    example.until(&format!("[ $({roots}) = 1 ]")).await?;
    ensure!(example.until(&client).await?.starts_with("hello"));
    drop(server);
    example.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nginx_after_a_rotation_serves_with_the_new_files() -> anyhow::Result<()> {
    serves_after_a_rotation("nginx", "/etc/nginx/conf.d/svid.conf").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_after_a_rotation_serves_with_the_new_files() -> anyhow::Result<()> {
    serves_after_a_rotation("haproxy", "/etc/haproxy/haproxy.cfg").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_after_a_rotation_serves_with_the_new_files() -> anyhow::Result<()> {
    serves_after_a_rotation("redis", "/etc/redis/redis.conf").await
}
