#!/usr/bin/env bash
# Runs Java, Go (./program) and shells under `exec`, renews the SVID of the entry `web`, and checks what happens to each.
# The argument is the entry's parent.
set -euo pipefail
trap 'jobs -pr | xargs -r kill; wait' EXIT
pids=() wanted=()
start() { # the expected output after the renewal, the arguments of exec
    wanted+=("$1")
    chancery-agent exec "${@:2}" >"${#pids[@]}.log" 2>&1 &
    pids+=($!)
}
prints() {
    until grep -qs -- "$2" "$1.log"; do
        [ "$SECONDS" -lt 120 ] || { echo "command $1 does not print '$2': $(cat "$1.log")" >&2; exit 1; }
        sleep 0.1
    done
}
echo 'class App { public static void main(String[] a) throws Exception { System.out.println("started"); Thread.sleep(200000); } }' >App.java
javac App.java
printf '#!/bin/sh\nexec "$@"\n' >wrapper
printf '#!/bin/sh\ntrap "echo reloaded" 1\necho started\nwhile :; do sleep 0.1; done\n' >bin/listener
printf '#!/bin/sh\n"$@" &\ntrap "kill -HUP $!" HUP\nuntil wait; do :; done\n' >forwarding
chmod +x forwarding wrapper bin/listener

start 'ended after the signal.*-restart or -reload' -signal HUP -- java App
warning='is not sent.*-restart or -reload'
for wrapper in env ./wrapper ./forwarding; do
    start "$warning" -- "$wrapper" java App
    start "$warning" -- "$wrapper" ./program
done
start "$warning" -- listener
start "$warning" -- timeout 1h ./program
start "$warning" -- ./program reload
start reloaded -signal HUP -- ./program reload
start reloaded -signal HUP -- ./wrapper ./program reload
start reloaded -signal HUP -- listener
start reloaded -signal HUP -- ./forwarding ./program reload

for n in "${!pids[@]}"; do prints "$n" started; done
chancery entry update -entryID web -parentID "$1" -spiffeID spiffe://example.org/web -selector "unix:uid:$(id -u)" -dns web.example.org
for n in "${!pids[@]}"; do prints "$n" "${wanted[n]}"; done
for pid in "${pids[@]:1}"; do kill -0 "$pid"; done
