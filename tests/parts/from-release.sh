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
    DEB_BUILD_OPTIONS=noautodbgsym DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 \
        CHANCERY_BIN_DIR=$programs OUT="$2/packages" VERSION=0.0.0 "$2/source/scripts/deb" >/dev/null
}

# Upgrades by the runbook. host-2 keeps the old agent.
upgrade_from_release() {
    local host level
    for host in "${members[@]}" payments-1; do
        step "upgrade of $host"
        # Programs with the feature `faults` then raise the feature level without waiting ten minutes.
        on "$host" sh -c 'echo CHANCERY_FAULT_LEVEL_OFFERED_MS=15000 >>/etc/default/chancery'
        cp "$PACKAGES"/packages/chancery_*.deb "$(file_on "$host" /root/chancery_new.deb)"
        follow "$host" upgrade 'apt install'
        type_on "$host" 'rm chancery_new.deb; chancery validate -config /etc/chancery/chancery.toml'
        follow "$host" upgrade 'systemctl restart'
        has_voters 3
        eventually laptop "chancery entry create -parentID $S/host-1 -spiffeID $S/upgraded-$host -selector unix:uid:1999"
    done
    for host in laptop host-1 host-3; do install_package "$PACKAGES" "$host"; done
    for host in host-1 host-3; do type_on "$host" 'systemctl restart chancery-agent'; done

    level=$(sed -n 's/^| \([0-9]*\) | .*/\1/p' docs/runbooks/upgrade.md | tail -n 1)
    for host in node-1 payments-1; do
        WAIT=900 eventually "$host" "chancery cluster status -output json | grep -E '\"feature_level\": ?$level\b'"
    done
}
