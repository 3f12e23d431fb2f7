# shellcheck shell=sh
# Runs the proxy, and reloads it when the kubelet has replaced the certificate. PgBouncer reads that file only at a reload.
certificate=/etc/primacy-pooler-tls/tls.crt
loaded=$(cksum $certificate)
while sleep 5; do
    current=$(cksum $certificate)
    [ "$current" = "$loaded" ] || kill -HUP $$
    loaded=$current
done &
exec primacy proxy /etc/primacy/proxy.yml
