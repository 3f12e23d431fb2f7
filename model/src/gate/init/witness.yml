# Written by `primacy join`. Passwords and paths are replaced, and comments removed.
scope: main
name: witness
restapi:
  listen: "127.0.94.4:28008"
  certfile: /srv/witness/tls/member.crt
  keyfile: /srv/witness/tls/member.key
  cafile: /srv/witness/tls/ca.crt
  authentication:
    username: primacy
    password: secret
  mask_config: true
etcd3:
  hosts: ["127.0.94.4:22379", "127.0.94.1:22379"]
  protocol: https
  cacert: /srv/witness/tls/ca.crt
  cert: /srv/witness/tls/member.crt
  key: /srv/witness/tls/member.key
primacy:
  witness: true
  etcd:
    data_dir: /srv/witness/etcd
    address: "127.0.94.4"
    client_port: 22379
    peer_port: 22380
    bin: /usr/bin/etcd
  tls:
    dir: /srv/witness/tls
    names: ["127.0.94.4", witness]
  disk_reserve_mb: 256
  require_proxy_source: true
