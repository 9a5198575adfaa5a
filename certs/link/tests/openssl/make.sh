#!/bin/sh
# Makes the certificates in this directory, which are all for the key in member.pem. They are committed, so that the tests need no
# OpenSSL.
set -eu
cd "$(dirname "$0")"
scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
openssl genpkey -algorithm ed25519 -out member.pem
openssl req -new -key member.pem -subj /CN=member -out "$scratch/member.csr"

# root NAME KEY-OPTIONS...
root() {
    name=$1
    shift
    openssl req -x509 -nodes -days 36500 -subj "/CN=$name" -keyout "$scratch/$name.key" -out "$scratch/$name.crt" -newkey "$@"
    cat "$scratch/$name.crt" >>roots.crt
}
# sign ISSUER REQUEST EXTENSIONS OPTIONS...
sign() {
    issuer=$scratch/$1 request=$scratch/$2.csr
    echo "$3" >"$scratch/extensions"
    shift 3
    openssl x509 -req -days 36000 -in "$request" -CA "$issuer.crt" -CAkey "$issuer.key" -extfile "$scratch/extensions" "$@"
}

rm -f roots.crt
root rsa rsa:2048
root p384 ec -pkeyopt ec_paramgen_curve:P-384
root p521 ec -pkeyopt ec_paramgen_curve:P-521
root ed25519 ed25519
openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=p256 -keyout "$scratch/p256.key" -out "$scratch/p256.csr"
sign rsa p256 basicConstraints=critical,CA:true >"$scratch/p256.crt"

both=extendedKeyUsage=clientAuth,serverAuth
sign rsa member $both >rsa.crt
sign rsa member $both -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest >pss.crt
sign rsa member $both -sha1 >sha1.crt
sign rsa member extendedKeyUsage=clientAuth >client-only.crt
sign rsa member basicConstraints=CA:false >no-usage.crt
sign p384 member $both >p384.crt
sign p384 member $both -sha512 >sha512.crt
sign p521 member $both -sha512 >p521.crt
sign ed25519 member $both >ed25519.crt
sign p256 member $both >incomplete.crt
cat incomplete.crt "$scratch/p256.crt" >intermediate.crt
# limited FILE EXTENSION
limited() {
    { cat incomplete.crt && sign rsa p256 "$(printf 'basicConstraints=critical,CA:true\n%b' "$2")"; } >"$1"
}
limited policy.crt certificatePolicies=critical,2.5.29.32.0
limited directory-names.crt 'nameConstraints=critical,permitted;dirName:names\n[names]\nCN=member'
