# shellcheck shell=bash
# Debian hosts for tests: each boots systemd in a container with a root file system and a network address of its own.
# Sourced. Needs root; hosts reach each other and nothing else.
#
#   hosts_start DIR NAME...   boots them; their files are below DIR
#   on NAME COMMAND...        runs a command on one, with a login's environment
#   hosts_reboot NAME         shuts one down and boots it again
#   hosts_replace NAME...     replaces them by new machines
#   hosts_stop                ends them and unmounts their file systems
#
# HOSTS_PACKAGES names more Debian packages, separated by commas. HOSTS_BOOTED is the state of systemd that a boot waits for.
# HOSTS_RELEASE is the code name of the hosts' Debian release, such as bullseye; by default it is this machine's.
# `network_start NAME...` and `network_stop` are the network alone.

HOSTS_DIR=""
HOSTS_FILE=""
HOSTS_BRIDGE="ch-parts-$$"
HOSTS_SPACES=()
HOSTS_LAST_ADDRESS=0
declare -A HOSTS_PID=() HOSTS_INIT=()

# Prints a Debian root with the named packages; made once, below the home cache.
debian_root() { # packages, separated by commas
    local cache="${CHANCERY_CACHE_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/chancery}/roots" mirror root release
    # shellcheck disable=SC1091
    . /etc/os-release
    release=${HOSTS_RELEASE:-$VERSION_CODENAME}
    root="$cache/$release-$(printf '%s' "$1" | sha256sum | cut -c1-8)"
    mkdir -p "$cache"
    (
        flock 7
        [ -e "$root" ] && exit 0
        mirror=$(apt-get indextargets --format '$(SITE)' "Codename: $VERSION_CODENAME" | head -n 1)
        rm -rf "$root.new"
        debootstrap --variant=minbase --include="$1" "$release" "$root.new" "$mirror" >"$cache/debootstrap.log" 2>&1 ||
            { echo "debootstrap failed; see $cache/debootstrap.log" >&2; exit 1; }
        rm -f "$root.new"/var/cache/apt/archives/*.deb "$root.new/etc/machine-id"
        mv "$root.new" "$root"
    ) 7>"$cache/lock" || return 1
    printf '%s\n' "$root"
}

# A network of its own: a bridge, and a namespace for each name, with the addresses 10.78.0.1, .2 and so on.
network_start() {
    local name space port=0
    HOSTS_LAST_ADDRESS=0
    HOSTS_FILE="127.0.0.1 localhost"$'\n'
    ip netns add "$HOSTS_BRIDGE"
    ip -n "$HOSTS_BRIDGE" link add hosts type bridge
    ip -n "$HOSTS_BRIDGE" link set hosts up
    for name in "$@"; do
        port=$((port + 1))
        space="$HOSTS_BRIDGE-$name"
        HOSTS_SPACES+=("$space")
        ip netns add "$space"
        ip -n "$space" link set lo up
        ip -n "$HOSTS_BRIDGE" link add "port$port" type veth peer name eth0 netns "$space"
        ip -n "$HOSTS_BRIDGE" link set "port$port" master hosts up
        give_address "$name"
        ip -n "$space" link set eth0 up
    done
}

give_address() {
    HOSTS_LAST_ADDRESS=$((HOSTS_LAST_ADDRESS + 1))
    HOSTS_FILE+="10.78.0.$HOSTS_LAST_ADDRESS $1.example.org $1"$'\n'
    ip -n "$HOSTS_BRIDGE-$1" address add "10.78.0.$HOSTS_LAST_ADDRESS/24" dev eth0
}

network_stop() {
    local space
    for space in "${HOSTS_SPACES[@]}" "$HOSTS_BRIDGE"; do ip netns delete "$space" 2>/dev/null || true; done
}

# Sets HOSTS_INIT of a host that has begun to boot.
find_init() {
    local pid=${HOSTS_PID[$1]} init=""
    { read -r init _ <"/proc/$pid/task/$pid/children"; } 2>/dev/null
    [ -n "$init" ] && HOSTS_INIT[$1]=$init
}

hosts_start() {
    HOSTS_DIR=$1
    shift
    network_start "$@"
    boot_hosts "$@"
}

boot_hosts() {
    local name root dir space group pid deadline
    root=$(debian_root "systemd,systemd-sysv,dbus,openssl,ca-certificates,libstdc++6,softhsm2${HOSTS_PACKAGES:+,$HOSTS_PACKAGES}") || return 1
    for name in "$@"; do
        dir="$HOSTS_DIR/$name" space="$HOSTS_BRIDGE-$name"
        mkdir -p "$dir"/{changes,work,root}
        mount -t overlay "$space" -o "lowerdir=$root,upperdir=$dir/changes,workdir=$dir/work" "$dir/root"
        # Otherwise systemd copies this ID to /etc/machine-id, and all hosts have the same one.
        rm -f "$dir/root/var/lib/dbus/machine-id"
        printf '%s' "$HOSTS_FILE" >"$dir/root/etc/hosts"
        printf '%s.example.org\n' "$name" >"$dir/root/etc/hostname"
        # The network is configured from outside. Debian 11 would wait two minutes for it.
        ln -sf /dev/null "$dir/root/etc/systemd/system/systemd-networkd-wait-online.service"
        # systemd-nspawn makes the container's control groups below its own, so each needs one.
        group="/sys/fs/cgroup/systemd/$space"
        [ -d "${group%/*}" ] || group="/sys/fs/cgroup/$space"
        mkdir -p "$group"
        (
            echo "$BASHPID" >"$group/cgroup.procs"
            # With both versions of control groups mounted, systemd-nspawn uses its path in version 2 for both.
            if [ -d /sys/fs/cgroup/unified ]; then
                mkdir -p "/sys/fs/cgroup/unified/$space"
                echo "$BASHPID" >"/sys/fs/cgroup/unified/$space/cgroup.procs"
            fi
            exec systemd-nspawn --quiet --keep-unit --register=no --directory="$dir/root" --machine="$name" \
                --hostname="$name.example.org" --network-namespace-path="/run/netns/$space" --resolv-conf=off \
                --link-journal=no ${HOSTS_BIND:+"--bind=$HOSTS_BIND"} --boot
        ) >"$dir/console" 2>&1 </dev/null &
        HOSTS_PID[$name]=$!
    done
    for name in "$@"; do
        pid=${HOSTS_PID[$name]} deadline=$((SECONDS + 60))
        until find_init "$name" && [[ $(on "$name" systemctl is-system-running 2>/dev/null) =~ ${HOSTS_BOOTED:-running|degraded} ]]; do
            kill -0 "$pid" 2>/dev/null && [ "$SECONDS" -lt "$deadline" ] ||
                { tail -n 5 "$HOSTS_DIR/$name/console" >&2; echo "host $name does not boot" >&2; return 1; }
            sleep 0.2
        done
    done
}

on() {
    local name=$1
    shift
    nsenter --target "${HOSTS_INIT[$name]}" --all env -i --chdir=/root HOME=/root USER=root TERM=dumb LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

hosts_reboot() {
    kill -s RTMIN+3 "${HOSTS_INIT[$1]}"
    remove_host "$1"
    boot_hosts "$1"
}

# Destroys hosts with their disks, and boots new ones with the same names and other addresses.
hosts_replace() {
    local name
    for name in "$@"; do kill -9 "${HOSTS_INIT[$name]}"; done
    for name in "$@"; do
        remove_host "$name"
        rm -rf "${HOSTS_DIR:?}/$name"
        HOSTS_FILE=$(grep -v " $name\$" <<<"$HOSTS_FILE")$'\n'
        ip -n "$HOSTS_BRIDGE-$name" -4 address flush dev eth0
        give_address "$name"
    done
    boot_hosts "$@"
    for name in "${!HOSTS_PID[@]}"; do printf '%s' "$HOSTS_FILE" >"$HOSTS_DIR/$name/root/etc/hosts"; done
}

hosts_stop() {
    local name
    for name in "${!HOSTS_PID[@]}"; do
        # systemd ends at this signal as by `halt`.
        ! find_init "$name" || kill -s RTMIN+3 "${HOSTS_INIT[$name]}" 2>/dev/null || true
    done
    for name in "${!HOSTS_PID[@]}"; do remove_host "$name"; done
    network_stop
}

# Waits for a host that is ending, and unmounts its file system.
remove_host() {
    local name=$1
    for _ in $(seq 150); do kill -0 "${HOSTS_PID[$name]}" 2>/dev/null || break; sleep 0.1; done
    # With its first process the whole container ends.
    ! find_init "$name" || kill -9 "${HOSTS_INIT[$name]}" 2>/dev/null || true
    kill -9 "${HOSTS_PID[$name]}" 2>/dev/null || true
    wait "${HOSTS_PID[$name]}" 2>/dev/null || true
    umount "$HOSTS_DIR/$name/root" 2>/dev/null || true
    find /sys/fs/cgroup/{systemd,unified}/"$HOSTS_BRIDGE-$name" -depth -type d -exec rmdir {} + 2>/dev/null || true
}
