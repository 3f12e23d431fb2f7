# Written by `primacy init`. Passwords and paths are replaced, and comments removed.
scope: main
name: db1
restapi:
  listen: "127.0.94.1:28008"
  certfile: /srv/db1/tls/member.crt
  keyfile: /srv/db1/tls/member.key
  cafile: /srv/db1/tls/ca.crt
  authentication:
    username: primacy
    password: secret
  mask_config: true
etcd3:
  hosts: ["127.0.94.1:22379"]
  protocol: https
  cacert: /srv/db1/tls/ca.crt
  cert: /srv/db1/tls/member.crt
  key: /srv/db1/tls/member.key
postgresql:
  listen: "127.0.94.1:25432"
  connect_address: "127.0.94.1:25432"
  data_dir: /srv/db1/data
  bin_dir: /usr/lib/postgresql/15/bin
  parameters:
    ssl: "on"
    ssl_cert_file: /srv/db1/tls/member.crt
    ssl_key_file: /srv/db1/tls/member.key
  authentication:
    superuser:
      username: postgres
      password: secret
      sslmode: verify-full
      sslrootcert: /srv/db1/tls/ca.crt
    replication:
      username: replicator
      password: secret
    rewind:
      username: rewinder
      password: secret
primacy:
  etcd:
    data_dir: /srv/db1/etcd
    address: "127.0.94.1"
    client_port: 22379
    peer_port: 22380
    bin: /usr/bin/etcd
  tls:
    dir: /srv/db1/tls
    names: ["127.0.94.1", db1]
  disk_reserve_mb: 256
  require_proxy_source: true
bootstrap:
  dcs:
    synchronous_mode: quorum
    postgresql:
      use_pg_rewind: true
      pg_hba:
        - "local all all peer"
        - "hostssl all all all scram-sha-256"
  initdb: [data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
