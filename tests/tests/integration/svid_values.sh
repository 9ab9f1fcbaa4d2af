# shellcheck shell=bash
# The scenarios of svid_values.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

join_host() { # the server, a name, flags of the invitation
    at "$1" invite host "${@:2}" | chancery-agent join -dir h
    sed -i "1i cache.directory = \"$PWD/cache\"" h/agent.toml
    run_agent h
}
token() { chancery-agent api fetch jwt -audience db -spiffeID "$S/$1" -socketPath h/public/api.sock | awk 'NR == 2 { print $1 }'; }
claims() { token "$1" | cut -d . -f 2 | awk '{ while (length % 4) $0 = $0 "="; print }' | basenc --base64url --decode; }
names() { openssl x509 -in "$1" -noout -subject -nameopt RFC2253 -ext subjectAltName; }
certificate() { mkdir -p svid && chancery-agent exec -socketPath h/public/api.sock -spiffeID "$S/$1" -write svid -once -timeout 5s && names svid/svid.pem; }
minted() { mkdir -p minted && at "$1" x509 mint -spiffeID "$S/$2" -write minted && names minted/svid.pem; }

issued() {
    first
    join_host 1 h
    local web=(-entryID web -parentID "$S/h" -spiffeID "$S/web" -selector "unix:uid:$UID")
    at 1 entry create "${web[@]}" -dns web.example.org -subject OU=payments -ip 10.1.2.3 -ip 2001:db8::1 \
        -claim policy=readonly -claim 'groups=["a", "b"]' -claim 'https://aws.amazon.com/tags={"principal_tags": {"team": ["pay"]}}'
    at 1 entry create -parentID "$S/h" -spiffeID "$S/other" -selector "unix:uid:$UID"
    eventually prints '"policy":"readonly"' claims web
    grep -F '"groups":["a","b"]' out | grep -F '{"principal_tags":{"team":["pay"]}}'
    prints '^subject=CN=web.example.org,OU=payments,O=SPIRE,C=US$' certificate web
    grep 'IP Address:10.1.2.3, IP Address:2001:DB8:' out
    eventually lacks 'policy|groups' claims other
    prints "^subject=UID=$S/other,O=SPIRE,C=US$" certificate other

    prints 'policy=readonly' at 1 explain -agent h -selector "unix:uid:$UID"
    grep OU=payments out && grep 10.1.2.3 out
    eventually prints 'policy=readonly' at 1 audit search -entry web -log admin -output json
    grep OU=payments out && grep 10.1.2.3 out

    # Updates that do not name the values keep them.
    prints 'removed from entry web: -dns web.example.org$' at 1 entry update "${web[@]}"
    ln -s "$BIN/chancery" spire-server
    ./spire-server entry update "${web[@]}" -hint by-spire -socketPath "$PWD/1/admin.sock"
    prints 'policy=readonly' at 1 entry show -entryID web
    grep by-spire out && grep OU=payments out && grep 10.1.2.3 out

    # The cached token has minutes left, so only a replacement has the new claim.
    eventually prints "^subject=UID=$S/web,OU=payments," certificate web
    [ "$(token web)" = "$(token web)" ]
    prints 'removed from entry web: .*-claim groups=' at 1 entry update "${web[@]}" -claim policy=admin
    eventually prints '"policy":"admin"' claims web
    lacks groups claims web

    # The same holds for a token in the cache on disk.
    stop h
    at 1 entry update "${web[@]}" -claim '' -ip 10.9.9.9
    run_agent h
    eventually prints 10.9.9.9 certificate web
    prints '"sub"' claims web
    lacks policy claims web

    sed -i '/^\[issuance]/a unique_subjects = false' 1/chancery.toml
    at 1 config reload
    prints '^subject=O=SPIRE,C=US$' minted 1 other
}

refused() {
    first
    create() { at 1 entry create -parentID "$S/h" -spiffeID "$S/web" -selector "unix:uid:$RANDOM$RANDOM" "$@"; }
    for name in sub aud exp cnf scope act Sub; do refuses "$name" create -claim "$name=x"; done
    refuses 4096 create -claim "a=$(printf %04096d 0)"
    refuses SERIALNUMBER create -subject SERIALNUMBER=1
    refuses example.org create -ip example.org
    refuses 'give the entry -ip 10.0.0.1' create -dns 10.0.0.1
    printf '{"entries": [{"entry_id": "old", "spiffe_id": "%s/old", "parent_id": "%s/h", "selectors": [{"type": "unix", "value": "uid:1"}], "dns_names": ["10.0.0.1"]}]}' "$S" "$S" >old.json
    printf '%s\n' 'set: old' 'entries:' '  - {name: old, parent_id: /h, spiffe_id: /old, selectors: ["unix:uid:1"], dns_names: ["10.0.0.1"]}' >old.yaml
    refuses '10.0.0.1 is an IP address' at 1 entry create -data old.json
    refuses 'move it to ip_addresses' at 1 apply old.yaml -yes
    prints 'Found 0 entries' at 1 entry show

    create -entryID one -claim policy=readonly
    refuses 'entry one has the SPIFFE ID .* other claims' create -claim policy=admin
    refuses 'entry one has the SPIFFE ID .* other claims' create
    create -claim policy=readonly -ip 10.0.0.1

    ln -s "$BIN/chancery" spire-server
    local old=(-entryID old -parentID "$S/h" -spiffeID "$S/old" -selector unix:uid:1 -dns 10.0.0.1)
    ./spire-server entry create "${old[@]}" -socketPath "$PWD/1/admin.sock"

    # An entry keeps such a name, but gets no further one.
    at 1 entry update "${old[@]}" -x509SVIDTTL 600
    at 1 entry update -data old.json
    at 1 apply old.yaml -adopt -yes
    sed -i 's/"10.0.0.1"/&, "10.0.0.2"/' old.json old.yaml
    refuses '10.0.0.2 is an IP address' at 1 entry update -data old.json
    refuses '10.0.0.2 is an IP address' at 1 apply old.yaml -yes
}

sets() {
    first
    cat >shop.yaml <<'YAML'
set: shop
entries:
  - name: web-${each}
    for_each: [a, b]
    parent_id: /${each}
    spiffe_id: /web
    selectors: [unix:uid:1]
    subject: [OU=shop]
    ip_addresses: [10.0.0.1]
    claims:
      groups: [readers]
YAML
    prints 'subject.*OU=shop' at 1 apply shop.yaml -yes
    at 1 plan shop.yaml
    at 1 export >exported.yaml
    grep readers exported.yaml
    at 1 plan exported.yaml

    sed -i s/readers/writers/ shop.yaml
    prints 'writers' at 1 apply shop.yaml -yes
    [ "$(at 1 entry show | grep -c writers)" = 2 ]
    sed -i '/subject:/,$d' shop.yaml
    at 1 apply shop.yaml -yes
    lacks 'writers|OU=|10.0.0.1' at 1 entry show
}

department() {
    first
    at 1 department create shop
    at 1 invite admin rita -role administrator -department shop | as rita login -invitation
    local web=(-entryID shop.web -parentID "$S/shop/hosts" -spiffeID "$S/shop/web" -selector unix:uid:1)
    refuses 'may not have the claim groups=shop-a.*-allowClaim' as rita entry create "${web[@]}" -claim groups=shop-a
    refuses -allowSubject as rita entry create "${web[@]}" -subject OU=shop
    refuses -allowIP as rita entry create "${web[@]}" -ip 10.1.0.1
    fails as rita department update shop -allowClaim 'groups=*'

    at 1 department update shop -allowClaim 'groups=shop-*' -allowSubject OU=shop -allowIP 10.1.0.0/16
    prints 'groups=shop-\*' as rita department show shop
    as rita entry create "${web[@]}" -claim 'groups=["shop-a","shop-b"]' -subject OU=shop -ip 10.1.0.1
    refuses -allowClaim as rita entry update "${web[@]}" -claim 'groups=["shop-a","admins"]'
    refuses -allowIP as rita entry update "${web[@]}" -ip 10.2.0.1
    as rita token generate -spiffeID "$S/shop/hosts"

    # Values of an administrator of the cluster protect the entry and its hosts.
    refuses 'rita has created an unused join token' at 1 entry update "${web[@]}" -claim groups=admins
    at 1 invite revoke "$(at 1 invite list | awk '/shop\/hosts/ { print $1 }')"
    at 1 entry update "${web[@]}" -claim groups=admins
    refuses 'nor change an entry that has it' as rita entry update "${web[@]}" -selector unix:uid:2
    refuses 'nor change an entry that has it' as rita entry update "${web[@]}" -claim ''
    refuses 'may not change which hosts' as rita token generate -spiffeID "$S/shop/hosts"
    as rita invite host shop/hosts >invitation
    refuses 'may not change which hosts' chancery-agent join -dir h <invitation
    refuses 'may not change which hosts' as rita entry create -parentID "$S/shop/mine" -spiffeID "$S/shop/hosts" -selector unix:uid:1
    as rita token generate -spiffeID "$S/shop/other-hosts"
}

attest() { # the host; standard input is its invitation
    chancery-agent join -dir "$1"
    run_agent "$1"
    eventually chancery-agent healthcheck -socketPath "$1/public/api.sock"
}

editors_hosts() {
    first
    at 1 department create shop
    at 1 invite admin rita -role editor -department shop | as rita login -invitation
    at 1 invite admin ada -role administrator -all | as ada login -invitation
    attest hers <<<"$(as rita invite host shop/hers)"
    local hers why='an editor of department shop may have'
    hers=$(at 1 agent list | grep -o "$S/spire/agent/.*")
    attest ours <<<"$(as ada invite host shop/ours)"
    below() { at 1 entry create -parentID "$1" -spiffeID "$S/$2" -selector "unix:uid:$RANDOM$RANDOM" "${@:3}"; }

    at 1 role bind administrator -spiffeID "$S/shop/deployer" -department shop
    below "$S/shop/middle" ops/indirect
    for entry in 'shop/a -admin' 'shop/b -downstream' 'shop/c -claim groups=admins' ops/backup shop/deployer shop/middle; do
        read -ra words <<<"$entry"
        refuses "$why" below "$S/shop/hers" "${words[@]}"
        refuses "$why" below "$hers" "${words[@]}"
        below "$S/shop/ours" "${words[@]}"
    done
    below "$S/shop/hers" shop/web -entryID web
    refuses "$why" at 1 entry update -entryID web -parentID "$S/shop/hers" -spiffeID "$S/shop/web" -selector unix:uid:1 -admin
    printf '%s\n' 'set: ops' 'entries:' '  - {name: job, parent_id: /shop/hers, spiffe_id: /ops/job, selectors: ["unix:uid:1"]}' >ops.yaml
    refuses "$why" at 1 apply ops.yaml -yes

    # An editor can also give a free name to a host that an administrator has invited.
    local spare
    at 1 agent list | grep -o "$S/spire/agent/.*" >known
    attest spare <<<"$(at 1 invite host shop/spare)"
    spare=$(at 1 agent list | grep -o "$S/spire/agent/.*" | grep -vxFf known)
    as rita entry create -parentID "$spare" -spiffeID "$S/shop/vault" -selector "spiffe_id:$spare"
    refuses "$why" below "$S/shop/vault" ops/vault
    below "$S/shop/vault" ops/vault -force

    attest next <<<"$(at 1 invite host shop/hers -replaces)"
    at 1 apply ops.yaml -yes
}

own_cluster() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    eventually minted 2 shop/web
    join_host 2 h
    local web=(-entryID web -parentID "$S/shop/h" -spiffeID "$S/shop/web" -selector "unix:uid:$UID")
    refuses -allowClaim at 2 entry create "${web[@]}" -claim groups=shop-a

    at 1 department update shop -allowClaim 'groups=shop-*' -allowIP 10.1.0.0/16
    eventually at 2 entry create "${web[@]}" -claim groups=shop-a -ip 10.1.0.1
    refuses -allowClaim at 2 entry update "${web[@]}" -claim groups=admins
    refuses -allowSubject at 2 entry update "${web[@]}" -subject CN=admin
    eventually prints '"groups":"shop-a"' claims shop/web
    prints 10.1.0.1 certificate shop/web
    openssl verify -CAfile <(at 1 bundle show) -untrusted svid/svid.pem svid/svid.pem

    at 2 invite admin rita -role editor | as rita login -invitation
    attest hers <<<"$(as rita invite host hers)"
    local tool=(-spiffeID "$S/shop/tool" -selector unix:uid:4711 -admin)
    refuses 'an editor of department shop may have' at 2 entry create -parentID "$S/shop/hers" "${tool[@]}"
    at 2 entry create -parentID "$S/shop/h" "${tool[@]}"

    at 1 department update shop -allowClaim ''
    eventually fails is_signed_for h
    at 2 entry update "${web[@]}" -claim ''
    eventually lacks groups claims shop/web
    eventually is_signed_for h
}

"$1"
