# shellcheck shell=bash
# The steps of tests/parts/runbooks that type docs/runbooks/back-up-and-restore.md. Sourced.
# shellcheck disable=SC2154 # That script sets the variables.

# Moves the recovery key from the first server of a cluster to a safe place.
store_recovery_key() { # a host, the cluster's name
    mv "$(file_on "$1" /root/first.recovery-key)" "$dir/$2.recovery-key"
}

# Destroys all servers with their disks, and restores on new machines with other IP addresses. host-3 is off from before a rotation that revokes
# every root it knows. Nobody changes a host or the department.
do_lose_all() {
    local first=${members[0]} host source
    on host-3 systemctl stop chancery-agent
    rotate_after_theft "$first"
    on "$first" chancery bundle show >"$dir/before.pem"
    # The status lags by a second or two, so it may still call a backup from before the revocation complete. The lock causes a later one.
    type_on "$first" "touch rotated; chancery lock -unknown -spiffeID $S/stolen-$number -reason test -for 1h"
    eventually "$first" 'find /var/backups/chancery -name "*.age" -newer rotated | grep .'
    source=$(copy_newest_backup "${members[@]}")

    # What is not on a server's disk remains: its HSM, and a copy of its audit log.
    cp -a "$(file_on "$source" /var/lib/softhsm/tokens)" "$dir/token-$number"
    for host in "${members[@]}"; do on "$host" systemctl kill --kill-who=main -s STOP chancery; done
    for host in "${members[@]}"; do cp -a "$(file_on "$host" /var/lib/chancery/audit)" "$copies/lost-$number-$host"; done
    hosts_replace "${members[@]}"
    cp -a "$dir/token-$number/." "$(file_on "$first" /var/lib/softhsm/tokens)"
    for host in "${members[@]}"; do
        install_package "$PACKAGES" "$host"
        prepare_hsm "$host"
    done
    spare+=("${members[@]:3}") members=("${members[@]:0:3}")

    restore_on "$first" root
    for host in host-1 host-2; do verify_next_svid "$host"; done
    on host-3 systemctl start --no-block chancery-agent
    eventually "$first" 'chancery status | grep "returns are paused.*host-3"'
    follow "$first" back-up-and-restore 'allow-returns'
    verify_next_svid host-3

    follow "$first" back-up-and-restore 'invite server'
    for host in "${members[@]:1}"; do follow "$host" back-up-and-restore 'chancery join' "s|^chancery join|$join|"; done
    sign_in_again
}

do_lose_department() {
    local invite
    copy_newest_backup payments-1 >/dev/null
    hosts_replace payments-1
    install_package "$PACKAGES" payments-1
    restore_on payments-1 payments
    invite=$(grep -o 'chancery invite department .*' "$dir/output")
    type_on laptop "$invite"
    follow payments-1 back-up-and-restore 'chancery join'
    follow payments-1 back-up-and-restore 'allow-returns'
}

# The department needs up to a minute to replace its SVIDs. The offline host cannot, so the command takes all of -wait, and may exceed the limit of
# try_on. A repeat needs the flag -resume that the first attempt prints.
rotate_after_theft() {
    local log=rotation-$number
    eventually "$1" "chancery rotate -compromised $(printf ' -confirmServer %s' {1..99}) -force -wait 90s \
        \$(grep -so -m 1 -e '-resume [^ ]*' $log) 2>>$log || { cat $log; false; }"
}

# Waits until the units have written a current backup by themselves. Prints the server of the copied file.
copy_newest_backup() { # the servers
    local host newest
    eventually "$1" 'chancery status | grep -E "; recovery key " | grep -v "latest authorities"'
    newest=$(for host in "$@"; do
        find "$(file_on "$host" /var/backups/chancery)" -name '*.age' -printf "%T@ $host %p\n"
    done | sort -n | tail -n 1)
    read -r _ host newest <<<"$newest"
    cp "$newest" "$dir/chancery.age"
    echo "$host"
}

restore_on() { # a host, the cluster's name
    cp "$dir/chancery.age" "$(file_on "$1" /root)"
    cp "$dir/$2.recovery-key" "$(file_on "$1" /root/recovery-key)"
    follow "$1" back-up-and-restore 'backup verify'
    follow "$1" back-up-and-restore 'init -restore' 's/$/ -acceptIncompleteLog/'
    grep -q 'Hosts will trust this server' "$dir/output" || fail "$(cat "$dir/output")"
    on "$1" rm recovery-key
}

# The entry is new, so the restored server has signed this SVID.
verify_next_svid() {
    local user=$((3000 + number))
    type_on "${members[0]}" "chancery entry create -parentID $S/$1 -spiffeID $S/restored-$number -selector unix:uid:$user"
    eventually "$1" "install -d -m 0777 /tmp/$user && setpriv --reuid $user chancery-agent api fetch x509 -write /tmp/$user"
    on "$1" cat "/tmp/$user/svid.0.pem" >"$dir/$1.pem"
    openssl verify -CAfile "$dir/before.pem" -untrusted "$dir/$1.pem" "$dir/$1.pem"
}
