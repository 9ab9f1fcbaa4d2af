#!/bin/bash
# tpm.sh ecc|rsa [PASSWORD]: starts a software TPM in the current folder, on tpm.sock, and writes its process ID to pid.
# It has an endorsement certificate of ca/issuercert.pem, and a DevID of devid-ca.pem: devid.pem, devid.pub, devid.priv.
set -eu
mkdir state ca
printf '%s\n' "statedir = $PWD/ca" "signingkey = $PWD/ca/signkey.pem" "issuercert = $PWD/ca/issuercert.pem" "certserial = $PWD/ca/serial" >ca.conf
printf '%s\n' '--platform-manufacturer test' '--platform-version 2.1' '--platform-model swtpm' >ca.options
printf '%s\n' "create_certs_tool = $(command -v swtpm_localca)" "create_certs_tool_config = $PWD/ca.conf" \
    "create_certs_tool_options = $PWD/ca.options" 'active_pcr_banks = sha256' >setup.conf
swtpm_setup --tpm2 --tpmstate "$PWD/state" --config "$PWD/setup.conf" --create-ek-cert --lock-nvram
# tpm2-tools expect the control socket under this name.
swtpm socket --tpm2 --tpmstate dir="$PWD/state" --server type=unixio,path="$PWD/tpm.sock" --ctrl type=unixio,path="$PWD/tpm.sock.ctrl" \
    --flags not-need-init,startup-clear --daemon --pid file="$PWD/pid" >swtpm.log 2>&1
export TPM2TOOLS_TCTI="swtpm:path=$PWD/tpm.sock"
if [ "$1" = rsa ]; then type=rsa2048 scheme=rsassa; else type=ecc256 scheme=ecdsa; fi
fixed='fixedtpm|fixedparent|sensitivedataorigin|userwithauth'
tpm2_createprimary -C o -G "$type:null:aes128cfb" -g sha256 -a "$fixed|noda|restricted|decrypt" -c srk.ctx
tpm2_create -C srk.ctx -G "$type:$scheme-sha256" -g sha256 -a "$fixed|sign" -p "${2:-}" -u devid.pub -r devid.priv
tpm2_flushcontext -t
tpm2_print -t TPM2B_PUBLIC -f pem devid.pub >devid-key.pem
new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
openssl req -x509 "${new_key[@]}" -keyout devid-ca.key -out devid-ca.pem -days 3 -subj '/CN=DevID CA'
openssl req -new "${new_key[@]}" -keyout other.key -subj /CN=machine-1 -out devid.csr
sign=(openssl x509 -req -in devid.csr -CA devid-ca.pem -CAkey devid-ca.key -days 2 -extfile /dev/stdin)
"${sign[@]}" -force_pubkey devid-key.pem -out devid.pem <<<'keyUsage=digitalSignature'
# A certificate of the same CA whose key is not in the TPM.
"${sign[@]}" -outform der -out other.der <<<'keyUsage=digitalSignature'
chmod go-w ca/issuercert.pem devid-ca.pem
