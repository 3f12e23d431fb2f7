# Written by `primacy join`. Passwords and paths are replaced, and comments removed.
scope: main
name: db3
restapi:
  listen: "127.0.94.3:28008"
  certfile: /srv/db3/tls/member.crt
  keyfile: /srv/db3/tls/member.key
  cafile: /srv/db3/tls/ca.crt
  authentication:
    username: primacy
    password: secret
  mask_config: true
etcd3:
  hosts: ["127.0.94.3:22379", "127.0.94.1:22379"]
  protocol: https
  cacert: /srv/db3/tls/ca.crt
  cert: /srv/db3/tls/member.crt
  key: /srv/db3/tls/member.key
postgresql:
  listen: "127.0.94.3:25432"
  connect_address: "127.0.94.3:25432"
  data_dir: /srv/db3/data
  bin_dir: /usr/lib/postgresql/15/bin
  parameters:
    ssl: "on"
    ssl_cert_file: /srv/db3/tls/member.crt
    ssl_key_file: /srv/db3/tls/member.key
  authentication:
    superuser:
      username: postgres
      password: secret
      sslmode: verify-full
      sslrootcert: /srv/db3/tls/ca.crt
    replication:
      username: replicator
      password: secret
    rewind:
      username: rewinder
      password: secret
primacy:
  etcd:
    data_dir: /srv/db3/etcd
    address: "127.0.94.3"
    client_port: 22379
    peer_port: 22380
    bin: /usr/bin/etcd
  tls:
    dir: /srv/db3/tls
    names: ["127.0.94.3", db3]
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
