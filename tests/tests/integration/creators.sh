# shellcheck shell=bash
# The scenarios of creators.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

# Carol invites Dave, who invites Erin. Each of them opens every way in.
chain_of_guests() {
    first
    at 1 department create shop
    at 1 invite admin carol -for 1h | as carol login -invitation
    as carol invite admin dave -for 90d | lacks '[0-9] d' as dave login -invitation
    as dave invite admin erin | as erin login -invitation
    as erin invite host joined | chancery-agent join -dir joined
    at 1 entry create -parentID "$S/joined" -spiffeID "$S/web" -selector "unix:uid:$UID"
    run_agent joined
    eventually is_signed_for joined
    for name in carol dave erin; do
        as "$name" invite host "of-$name" >"$name.invitation"
        as "$name" token generate -spiffeID "$S/token-of-$name"
        as "$name" cluster token
    done
    as erin department enrol shop -sharedTrustDomain -write enrolment.json
    at 1 invite host unrelated >unrelated.invitation
    [ "$(at 1 invite list | grep -cE 'carol|dave|erin')" = 10 ]
}
all_has_ended() {
    lacks 'carol|dave|erin' at 1 invite list
    for name in dave erin; do
        fails as "$name" host list
        refuses invitation chancery-agent join -dir late -invitationFile "$name.invitation"
    done
    is_signed_for joined
    chancery-agent join -dir unrelated -invitationFile unrelated.invitation
}

locked_person() {
    chain_of_guests
    prints 'invited:erin' at 1 lock -person carol -reason test
    all_has_ended
    refuses 'locked.*unlock -person' at 1 invite admin carol
    at 1 unlock -person carol
    all_has_ended
}

new_sign_in() {
    chain_of_guests
    at 1 invite admin carol -for 1h | as carol login -invitation
    as erin host list
    [ "$(at 1 invite list | grep -cE 'carol|dave|erin')" = 10 ]
    as carol logout
    at 1 signin end -person carol || true
    all_has_ended
}

departments() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    at 1 invite admin carol | as carol login -invitation
    at 2 invite admin carol | as namesake login -invitation
    eventually prints 'shop.*carol' at 1 lock -person invited:carol -reason test -dryRun
}

"$1"
