# shellcheck shell=bash
# Installs the packages on test hosts, and types the manual's commands there. Sourced.

# shellcheck disable=SC1091
. tests/parts/hosts.sh

step() { printf -- '-- %s (%s s)\n' "$*" "$SECONDS"; }
fail() { printf '%s: FAILED: %s\n' "${0##*/}" "$*" >&2; exit 1; }
[ "$(id -u)" = 0 ] || fail "needs root"
scripts/packages debootstrap:debootstrap systemd-container:systemd-nspawn iproute2:ip

dir=$(mktemp -d "${TMPDIR:-/tmp}/chancery-packages.XXXXXX")
clean_up() {
    local status=$? host
    if [ "$status" != 0 ]; then
        for host in "${!HOSTS_INIT[@]}"; do
            printf -- '--- %s\n' "$host"
            on "$host" journalctl --no-pager --quiet -n 8 -u chancery -u chancery-agent -u chancery-full-backup || true
        done >&2
    fi
    hosts_stop
    rm -rf "$dir"
    exit "$status"
}
trap clean_up EXIT

file_on() { printf '%s/%s/root%s' "$dir" "$1" "$2"; }

# Runs commands in the session of a host. The user pastes the invitation that was printed last.
try_on() {
    local session
    # shellcheck disable=SC2016
    session='set -a; if [ -e /run/session ]; then . /run/session; fi; eval "$1"; { export -p; echo "umask $(umask)"; } >/run/session'
    # A user's terminal would show the recovery key.
    # shellcheck disable=SC2016
    session='chancery() {
        case " $* " in
            *" -recoveryKeyFile "*) ;;
            " init "* | " join "*) [[ $(command chancery "$1" -h 2>&1) != *-recoveryKeyFile* ]] || set -- "$@" -recoveryKeyFile /root/first.recovery-key ;;
        esac
        command chancery "$@"
    }; '$session
    touch "$dir/invitation"
    on "$1" timeout 120 bash -euo pipefail -c "$session" "$1" "$2" <"$dir/invitation" >"$dir/output" 2>&1 || return 1
    ! grep -q '^chancery-invite-' "$dir/output" || cp "$dir/output" "$dir/invitation"
}

type_on() {
    printf '   %s: %s\n' "$1" "${2%%$'\n'*}"
    try_on "$@" || { cat "$dir/output" >&2; fail "on $1: $2"; }
}

# Prints a page, or for PAGE#anchor only that section with its subsections.
section() {
    [[ $1 == *'#'* ]] || { cat "$1"; return; }
    awk -v wanted="${1#*#}" '/^ *```/ { code = !code }
        !code && /^#+ / {
            if (level && length($1) <= level) exit
            anchor = tolower(substr($0, length($1) + 2)); gsub(/[^a-z0-9 _-]/, "", anchor); gsub(/ /, "-", anchor)
            if (!level && anchor == wanted) level = length($1)
        }
        level { print }
        END { exit !level }' "${1%%#*}"
}

# Runs the marked commands of a page or section, each on the hosts of its mark, as a user would type them: one session on each host.
run_page() {
    local text line hosts="" block="" is_block=0 host from
    text=$(section "$1") || fail "$1 does not exist"
    while IFS= read -r line; do
        case "$is_block$line" in
            '0<!-- on '*) hosts=${line#<!-- on } hosts=${hosts% -->} ;;
            '0<!-- copy '*)
                read -r _ _ from hosts <<<"${line% -->}"
                for host in $hosts; do
                    [[ $host == *:* ]] || host="$host:${from#*:}"
                    cp -p "$(file_on "${from%%:*}" "${from#*:}")" "$(file_on "${host%%:*}" "${host#*:}")"
                done
                hosts=""
                ;;
            '0```sh') is_block=1 block="" ;;
            '1```')
                is_block=0
                for host in $hosts; do
                    type_on "$host" "$block"
                done
                hosts=""
                ;;
            1*) block+="$line"$'\n' ;;
        esac
    done <<<"$text"
}

# Writes FOLDER/packages, and the server with a higher version as FOLDER/newer.deb.
build_packages() { # a folder, a version below 0.0.2
    step "packages"
    # Quickly: without debug symbols, and compressed less.
    export DEB_BUILD_OPTIONS=noautodbgsym DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1
    OUT="$1/packages" VERSION=${2:-0.0.1} scripts/deb >/dev/null
    dpkg-deb --raw-extract "$1"/packages/chancery_*.deb "$1/newer"
    sed -i 's/^Version: .*/Version: 0.0.2/' "$1/newer/DEBIAN/control"
    dpkg-deb --root-owner-group --build "$1/newer" "$1/newer.deb" >/dev/null
}

# What docs/getting-started/production.md begins with: packages, and an HSM. A shared SoftHSM folder stands for one on the network.
# An upgrade from a release also has host-4, for the department.
prepare_production() { # the folder of build_packages, shared or per-node, the servers
    local from=$1 scope=$2 host others=(host-{1,2,3} laptop payments-1 ${FROM:+host-4})
    shift 2
    mkdir -m 0777 "$dir/tokens"
    [ "$scope" != shared ] || export HOSTS_BIND="$dir/tokens:/var/lib/softhsm/tokens"
    hosts_start "$dir" "$@" "${others[@]}"
    for host in "$@" "${others[@]}"; do install_package "$from" "$host"; done
    for host in "$@"; do prepare_hsm "$host"; done
}

install_package() { # the folder of build_packages, a host
    local package=chancery
    [[ $2 != host-* ]] || package=chancery-agent
    cp "$1/packages/$package"_*_"$(dpkg --print-architecture)".deb "$(file_on "$2" /root/package.deb)"
    try_on "$2" 'dpkg -i package.deb && rm package.deb' || fail "$2: $(cat "$dir/output")"
}

prepare_hsm() {
    # shellcheck disable=SC2016
    try_on "$1" 'usermod -aG softhsm chancery
        mkdir -p /etc/systemd/system/chancery.service.d
        printf "[Service]\nReadWritePaths=/var/lib/softhsm/tokens\n" >/etc/systemd/system/chancery.service.d/hsm.conf
        ln -sf softhsm/libsofthsm2.so /usr/lib/hsm.so
        (umask 077; echo only-for-tests >/etc/credstore/chancery.pin)
        [ -n "$(ls /var/lib/softhsm/tokens)" ] ||
            runuser -u chancery -- softhsm2-util --init-token --free --label chancery --pin only-for-tests --so-pin only-for-tests' ||
        fail "$1: $(cat "$dir/output")"
}
