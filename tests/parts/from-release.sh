# shellcheck shell=bash
# The steps of tests/parts/runbooks that begin with the last release. Sourced.
# shellcheck disable=SC2154,SC2016 # That script sets the variables, or the hosts expand them.

# Writes the packages of a commit to FOLDER/packages, with that commit's units and scripts.
build_release_packages() { # the commit, FOLDER
    local programs
    step "packages of $1"
    programs=$(scripts/last-release "$1")
    git clone --quiet --shared --no-checkout . "$2/source"
    git -C "$2/source" checkout --quiet --detach "$(git rev-parse "$1")"
    # That release cannot find out the packages of its libraries on a machine with a newer GCC beside Debian's.
    LIBRARY_DEPENDS=libstdc++6 DEB_BUILD_OPTIONS=noautodbgsym DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 \
        CHANCERY_BIN_DIR=$programs OUT="$2/packages" VERSION=0.0.0 "$2/source/scripts/deb" >/dev/null
}

# Creates entries with the command line of a host, and appends each acknowledged ID to /root/written, and each error to /root/errors.
start_writer() { # a host, the prefix of the IDs
    install -m 0755 /dev/stdin "$(file_on "$1" /root/writer)" <<SCRIPT
#!/bin/sh
while sleep 0.5; do
    id=$2/written-\$((number += 1))
    ! chancery entry create -parentID $2/none -spiffeID \$id -selector unix:uid:1999 2>>/root/errors || echo \$id >>/root/written
done
SCRIPT
    on "$1" touch written errors
    on "$1" systemd-run --quiet --unit=writer --setenv=HOME=/root /root/writer
}

wait_for_write() { eventually "$1" "[ \$(wc -l <written) -gt $(on "$1" wc -l written | cut -d ' ' -f 1) ]"; }

stop_writer() {
    on "$1" systemctl stop writer
    on "$1" cat written | sort >"$dir/written-by-$1"
    # The parent ID of these entries does not exist, which causes a warning.
    on "$1" sed '/^warning: no agent has the ID/d' errors | sort >"$dir/errors"
    step "$1: $(wc -l <"$dir/written-by-$1") acknowledged entries, $(wc -l <"$dir/errors") lines of errors"
    uniq -c "$dir/errors"
}

check_written() { # the writer's host, the servers that must have its entries
    local server
    for server in "${@:2}"; do
        on "$server" chancery entry show | grep -o 'spiffe://.*/written-[0-9]*' | sort >"$dir/stored"
        [ -z "$(comm -23 "$dir/written-by-$1" "$dir/stored")" ] || fail "$server lacks acknowledged entries of $1"
    done
}

# A workload of the department keeps connecting to one of the parent cluster.
add_host_to_department() {
    type_on payments-1 'chancery invite host host-4'
    type_on host-4 'chancery-agent join'
    type_on payments-1 "chancery entry create -parentID $S/payments/host-4 -spiffeID $S/payments/talk -selector unix:uid:0"
    start_talk host-1 8444 "$S/payments/talk" host-4 /dev/null
    start_talk host-4 8444 "$S/talk-1" host-1 /run/talk.log
    eventually host-4 'grep " ok " /run/talk.log'
}

# A process on each host has several identities. Most programs use the first.
fetch_identities='setpriv --reuid 1998 chancery-agent api fetch x509 | grep "^SPIFFE ID"'
record_identities() { # a host, a host that administers its cluster, the prefix of the IDs
    local n
    for n in 1 2 3 4; do
        type_on "$2" "chancery entry create -parentID $3/$1 -spiffeID $3/several-$n -selector unix:uid:1998"
    done
    eventually "$1" "$fetch_identities >identities; [ \$(wc -l <identities) = 4 ]"
}
check_identities() {
    local host
    for host in host-{1,2,4}; do
        type_on "$host" "$fetch_identities | diff identities -"
        check_connections "$host"
    done
}

# What must still hold after every later step. The entry is new, so the department has signed its SVID since that step.
check_upgraded() {
    local user=$((2000 + number))
    eventually payments-1 "chancery entry create -parentID $S/payments/host-4 -spiffeID $S/payments/step-$number -selector unix:uid:$user"
    eventually host-4 "setpriv --reuid $user chancery-agent api fetch x509"
    check_identities
    check_written laptop "${members[@]}"
    check_written payments-1 payments-1
}

# The package's unit has every setting. The drop-in stands for an operator's own unit.
check_unit_warning() {
    local validate='chancery-agent validate -config /etc/chancery/agent.toml 2>&1' folder=/etc/systemd/system/chancery-agent.service.d
    type_on "$1" "[[ \$($validate) != *warning* ]]
        mkdir -p $folder; printf '[Service]\nFileDescriptorStoreMax=0\n' >$folder/own.conf; systemctl daemon-reload
        $validate | grep 'chancery-agent.service lacks FileDescriptorStoreMax'
        rm $folder/own.conf; systemctl daemon-reload"
}

# Upgrades by the runbook, while the old command line writes to both clusters. host-2 keeps the old agent.
upgrade_from_release() {
    local host
    add_host_to_department
    for host in host-1 host-2; do record_identities "$host" laptop "$S"; done
    record_identities host-4 payments-1 "$S/payments"
    type_on payments-1 "chancery entry create -entryID host-name -parentID $S/payments/none -spiffeID $S/payments/host-4 -selector unix:uid:1"
    for host in node-1 payments-1; do type_on "$host" 'systemctl start chancery-backup'; done
    start_writer laptop "$S"
    start_writer payments-1 "$S/payments"
    for host in "${members[@]}" payments-1; do
        step "upgrade of $host"
        cp "$PACKAGES"/packages/chancery_*.deb "$(file_on "$host" /root/chancery_new.deb)"
        follow "$host" upgrade 'apt install'
        type_on "$host" 'rm chancery_new.deb; chancery validate -config /etc/chancery/chancery.toml'
        follow "$host" upgrade 'systemctl restart'
        has_voters 3
        wait_for_write laptop
        wait_for_write payments-1
        check_identities
    done
    for host in host-{1,3,4}; do
        install_package "$PACKAGES" "$host"
        follow "$host" upgrade 'chancery-agent validate'
    done
    for host in host-1 host-4; do eventually "$host" 'chancery-agent healthcheck'; done
    check_identities
    check_unit_warning host-3

    for host in node-1 payments-1; do
        type_on "$host" 'chancery status | grep "^Upgrade .*finish-upgrade"'
        eventually "$host" 'chancery cluster finish-upgrade'
    done
    wait_for_write laptop
    for host in laptop payments-1; do stop_writer "$host"; done
    install_package "$PACKAGES" laptop

    eventually payments-1 'chancery status >status; grep "payments/host-4 is the name of a host" status'
    type_on payments-1 'chancery entry delete -entryID host-name; systemctl start chancery-backup'
    # Without a terminal and without -recoveryKeyFile, version 0.5.0 wrote the key to this file.
    type_on node-1 'cp first.recovery-key /etc/credstore/chancery.recovery-key'
    eventually node-1 'chancery status >status; grep "still has /etc/credstore/chancery.recovery-key" status'
    type_on node-1 'rm /etc/credstore/chancery.recovery-key'
}

# The last release gave each server with keys in files a root of its own.
do_one_root() {
    local first=${members[0]} retire='chancery rotate -retire -wait 30s'
    type_on "$first" '[ "$(chancery bundle show | grep -c BEGIN)" = 3 ]'
    type_on "$first" "$(block guides/keys 'migrate shared')"
    # A restarted server no longer knows who holds its SVIDs, so the runbook offers -force. Hosts are always waited for.
    eventually "$first" "$retire 2>why ||
        { cat why; ! grep -E '^  .*(offline hosts|these hold).*/host-' why && grep -E 'not recorded|department' why && $retire -force; }"
    eventually "$first" '[ "$(chancery bundle show | grep -c BEGIN)" = 1 ]'
}
