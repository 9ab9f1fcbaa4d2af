//! Containers of a real engine: Podman, or Docker if `CHANCERY_TEST_DOCKER` is set.

use anyhow::ensure;
use chancery_tests::example::Example;

const SECTION: &str = "guides/register-a-workload.md#containers";

/// Scripts that start the engine and that replace its command line. The image is almost empty:
/// containers use the host's `/usr`.
const PODMAN: [&str; 2] = [
    "mkdir run/podman; exec docker system service --time 0 unix://$PWD/run/podman/podman.sock",
    r#"printf '[containers]\ndefault_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]\n' > "$root/containers.conf"
export CONTAINERS_CONF=$root/containers.conf
engine=(podman --root "$root/storage" --runroot "$root/run/storage" --tmpdir "$root/run/libpod" --storage-driver vfs
    --runtime runc --cgroup-manager cgroupfs --events-backend none)"#,
];
const DOCKER: [&str; 2] = [
    "echo {} > daemon.json; exec dockerd --config-file daemon.json --data-root $PWD/storage --exec-root $PWD/run/x \
     --pidfile $PWD/run/pid -H unix://$PWD/run/docker.sock --storage-driver vfs --bridge none --iptables=false \
     --ip-forward=false --ip-masq=false",
    r#"engine=(/usr/bin/docker -H "unix://$root/run/docker.sock")"#,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn docker_attestor_identifies_containers_by_label_environment_and_image() -> anyhow::Result<()>
{
    let is_docker = std::env::var_os("CHANCERY_TEST_DOCKER").is_some();
    let [start, command] = if is_docker { DOCKER } else { PODMAN };
    let admin = "admin_socket_path = '/run/admin/api.sock'\n";
    let mut example = Example::start(SECTION, "").await?;
    let configuration = std::fs::read_to_string(example.host.config())?;
    let admin = admin.replace("/run", &example.path("run").display().to_string());
    std::fs::write(example.host.config(), admin + &configuration)?;
    example.host.kill()?;
    example.host.run_agent(&[])?;
    let wrapper = format!(
        "#!/bin/bash\nroot={}\n{command}\n[ $1 != run ] || set -- run --network none -v /usr:/usr:ro \
         -v \"$(command -v chancery-agent):/sbin/chancery-agent:ro\" \"${{@:2}}\"\nexec \"${{engine[@]}}\" \"$@\"\n",
        example.path("").display()
    );
    std::fs::write(example.path("bin/docker"), wrapper)?;
    example
        .run("chmod +x bin/docker; mkdir -p image/sbin; ln -s usr/lib usr/lib64 usr/bin image")?;
    let engine = example.spawn(start)?;
    example
        .until("tar -C image -c . | docker import -c 'ENV PATH=/sbin:/bin' - localhost/web:1")
        .await?;
    example
        .until("test -S run/docker.sock -o -S run/podman/podman.sock")
        .await?;

    example.run_block("# On a node")?;
    let run = example.block("docker run")?;
    ensure!(
        example
            .until(&run)
            .await?
            .contains("spiffe://example.org/web")
    );
    let other = example
        .run(&run.replace("app=web", "app=other"))
        .err()
        .map(|e| e.to_string());
    ensure!(
        other
            .as_ref()
            .is_some_and(|error| error.contains("no identity issued")),
        "{other:?}"
    );

    if !is_docker {
        // The cgroup of a pod has the pod's ID, and holds those of its containers.
        example.run(
            "docker pod create --name shop --share ipc --network none --infra-image localhost/web:1 \
             --infra-command '/bin/sleep 600' $(for d in /usr/{bin,lib,lib64}; do echo -v $d:$d:ro; done)",
        )?;
        let in_pod = run.replace("--rm", "--rm --pod shop");
        let output = example.run(&in_pod);
        example.run("docker pod rm --force --time 0 shop")?;
        ensure!(output?.contains("spiffe://example.org/web"));
    }

    example.run(&format!(
        "id=$(docker image inspect -f '{{{{.Id}}}}' localhost/web:1)
         chancery entry create -parentID spiffe://example.org{} -spiffeID spiffe://example.org/pinned -waitAgents 10s \
             -selector docker:image_config_digest:sha256:${{id#sha256:}} -selector docker:env:TOKEN=s3cret
         chancery-agent logger set -level debug -socketPath run/admin/api.sock",
        example.host.parent()
    ))?;
    let pinned = example.run(&run.replace("--label app=web", "-e TOKEN=s3cret"))?;
    ensure!(
        pinned.contains("Received 1 svid") && pinned.contains("org/pinned"),
        "{pinned}"
    );
    let log = example.host.log();
    ensure!(
        log.contains("docker:env:TOKEN=") && !log.contains("s3cret"),
        "{log}"
    );
    drop(engine);
    example.finish()
}
