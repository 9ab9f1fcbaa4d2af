# shellcheck shell=bash
# The scenario of cloud_init.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"
PAGE=$(dirname "$0")/../../../docs/guides/hosts.md

# cloud-init writes files in its first stage, and may reboot for new packages before it runs the commands with sh. So this mock
# keeps nothing but the commands.
commands_after_reboot() { awk '/^[a-z]/ { on = $0 == "runcmd:" } on && sub(/^  - /, "")'; }

reboot_before_commands() {
    first
    invitation=$(at 1 invite host workers -count 20 -ttl 30m)
    sed -n '/^### cloud-init/,/^### /p' "$PAGE" | sed -n '/^#cloud-config/,/^```/p' | commands_after_reboot |
        sed "s|INVITATION|$invitation|; s|chancery-agent join|& -dir worker|" >runcmd
    sh -e runcmd </dev/null
    run_agent worker
    eventually prints workers at 1 host list
}

"$1"
