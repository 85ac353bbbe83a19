#!/bin/sh
# Makes the samples that rcgen cannot make, with OpenSSL 3.0, Java's keytool and certtool 3.7. Their keys protect nothing.
set -eu
cd "$(dirname "$0")"
curve() { openssl genpkey -algorithm EC -pkeyopt "ec_paramgen_curve:$1" -out "$2"; }
self_signed() { openssl req -x509 -days 36500 -subj /CN=localhost "$@"; }
name=subjectAltName=DNS:localhost
leaf=basicConstraints=critical,CA:FALSE

curve P-256 p256.key
curve P-521 p521.key
self_signed -key p256.key -addext $name -out own-ca.pem
self_signed -key p256.key -addext $name -addext $leaf -out self-signed.pem
self_signed -key p256.key -addext $leaf -out common-name-only.pem
openssl req -x509 -days 36500 -subj /CN=P-521 -key p521.key -out p521.pem
self_signed -key p256.key -addext $name -addext $leaf -CA p521.pem -CAkey p521.key -out by-p521.pem
openssl req -new -subj /CN=localhost -key p256.key | openssl x509 -req -days 36500 -signkey p256.key -out v1.pem

openssl genrsa -traditional -aes128 -passout pass:sample -out encrypted-pkcs1.key 2048
openssl pkcs8 -topk8 -in p256.key -passout pass:sample -out encrypted-pkcs8.key
openssl pkcs8 -topk8 -in p256.key -passout pass:sample -outform DER -out encrypted-pkcs8.der
openssl pkcs12 -export -in self-signed.pem -inkey p256.key -passout pass:sample -out client.p12
openssl pkcs12 -export -nokeys -in self-signed.pem -passout pass:sample -out no-key.p12
openssl crl2pkcs7 -nocrl -certfile self-signed.pem -out bundle.p7b
openssl crl2pkcs7 -nocrl -certfile self-signed.pem -outform DER -out bundle-der.p7b

openssl pkcs8 -topk8 -in p256.key -passout pass:sample -iter 1000001 -out slow.key
openssl pkcs12 -export -in self-signed.pem -inkey p256.key -passout pass:sample -iter 1000001 -out slow.p12
openssl pkcs8 -topk8 -in p256.key -passout pass:sample -scrypt -scrypt_N 2 -scrypt_r 1 -outform DER -out scrypt.der
openssl pkcs8 -topk8 -in p256.key -passout pass:sample -v2 camellia128 -out camellia.key

# These keys are so short that their DER has a length of one byte.
openssl genpkey -algorithm ED25519 -out ed25519.key
self_signed -key ed25519.key -addext $leaf -out ed25519.pem
openssl pkcs8 -topk8 -in ed25519.key -passout pass:sample -v1 PBE-SHA1-3DES -outform DER -out ed25519-3des.der
openssl pkcs8 -topk8 -in ed25519.key -passout pass:sample -v2 des3 -v2prf hmacWithSHA1 -outform DER -out ed25519-pbes2.der
rm ed25519.key

rm -f keytool.p12
keytool -genkeypair -keyalg EC -dname CN=guest -startdate 2020/01/01 -validity 36500 -alias client -keystore keytool.p12 -storepass sample
keytool -importcert -noprompt -file own-ca.pem -alias server -keystore keytool.p12 -storepass sample
keytool -exportcert -rfc -alias client -keystore keytool.p12 -storepass sample | openssl x509 -out keytool.pem

for cipher in aes128 aes192 aes256 des3 camellia128; do
    openssl ec -in p256.key -$cipher -passout pass:sample -out traditional-$cipher.key
done
openssl ec -in p256.key -no_public -out no-public.key

openssl pkcs12 -export -in self-signed.pem -inkey p256.key -passout pass: -out client-empty.p12
openssl pkcs12 -export -in self-signed.pem -inkey p256.key -passout pass:changeit -out client-changeit.p12
openssl pkcs12 -export -nokeys -in own-ca.pem -passout pass: -out trust-empty.p12
rm -f trust-changeit.p12
keytool -importcert -noprompt -file own-ca.pem -keystore trust-changeit.p12 -storepass changeit

# certtool 3.7 writes the secret as a signed number, so it is sometimes longer or shorter than 32 bytes.
for size in 31 33; do
    until certtool --generate-privkey --key-type ecdsa --no-text | tee certtool-$size.pem | openssl asn1parse | grep -q "$size prim"; do :; done
    certificate=$(self_signed -key certtool-$size.pem -addext $leaf)
    echo "$certificate" >> certtool-$size.pem
done
