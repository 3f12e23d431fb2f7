# Every key of Patroni 4.1, except those for other stores and for Citus.
scope: all
namespace: /service/
name: a
thread_pool_size: 5
thread_stack_size: 524288
restapi:
  listen: 127.0.0.1:8008
  connect_address: 127.0.0.1:8008
  authentication: {username: u, password: p}
  certfile: /c
  keyfile: /k
  keyfile_password: x
  cafile: /a
  ciphers: HIGH
  verify_client: optional
  allowlist: [10.0.0.0/8]
  allowlist_include_members: true
  http_extra_headers: {X-A: b}
  https_extra_headers: {X-A: b}
  request_queue_size: 5
  thread_pool_size: 5
  server_tokens: original
ctl:
  insecure: false
  cacert: /a
  certfile: /c
  keyfile: /k
  keyfile_password: x
  authentication: {username: u, password: p}
etcd:
  proxy: http://127.0.0.1:2379
etcd3:
  hosts: [127.0.0.1:2379]
  url: http://127.0.0.1:2379
  srv: example.com
  srv_suffix: x
  protocol: http
  use_proxies: false
  username: u
  password: p
  cacert: /a
  cert: /c
  key: /k
log:
  type: plain
  level: INFO
  traceback_level: DEBUG
  format: '%(message)s'
  dateformat: '%H'
  static_fields: {app: x}
  max_queue_size: 1000
  dir: /l
  mode: 0640
  file_num: 4
  file_size: 25000000
  loggers: {patroni.api: WARNING}
  deduplicate_heartbeat_logs: true
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 10
    retry_timeout: 10
    maximum_lag_on_failover: 1048576
    maximum_lag_on_syncnode: -1
    check_timeline: true
    max_timelines_history: 0
    primary_start_timeout: 300
    primary_stop_timeout: 0
    primary_race_backoff: 0
    synchronous_mode: quorum
    synchronous_mode_strict: false
    synchronous_node_count: 1
    failsafe_mode: true
    member_slots_ttl: 30min
    manage_synchronized_standby_slots: true
    pause: false
    slots: {backup: {type: physical}}
    ignore_slots: [{name: x, type: logical}]
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters: {max_connections: 100}
      pg_hba: [host all all all md5]
      pg_ident: [m a b]
      recovery_conf: {restore_command: 'cp /w/%f %p'}
  method: initdb
  initdb: [{encoding: UTF8}, data-checksums]
  pg_hba: [host all all all md5]
  post_bootstrap: /bin/true
postgresql:
  listen: 127.0.0.1:5432
  connect_address: 127.0.0.1:5432
  proxy_address: 127.0.0.1:6432
  data_dir: /d
  config_dir: /d
  config_base_name: postgresql
  custom_conf: /e
  bin_dir: /b
  bin_name: {postgres: postgres}
  database: postgres
  pgpass: /p
  use_unix_socket: true
  use_unix_socket_repl: true
  authentication:
    superuser: {username: postgres, password: p, sslmode: prefer, sslcert: /c, sslkey: /k, sslpassword: x, sslrootcert: /a, sslcrl: /r, sslcrldir: /r, gssencmode: disable, channel_binding: prefer, sslnegotiation: postgres}
    replication: {username: r, password: p}
    rewind: {username: w, password: p}
  parameters: {work_mem: 8MB}
  parameters_primary: {work_mem: 9MB}
  parameters_replica: {work_mem: 9MB}
  parameters_standby_leader: {work_mem: 9MB}
  pg_hba: [host all all all md5]
  pg_hba_primary: [host all all all md5]
  pg_hba_replica: [host all all all md5]
  pg_hba_standby_leader: [host all all all md5]
  pg_ident: [m a b]
  pg_ident_primary: [m a b]
  pg_ident_replica: [m a b]
  pg_ident_standby_leader: [m a b]
  recovery_conf: {restore_command: 'cp /w/%f %p'}
  create_replica_methods: [basebackup]
  basebackup: [{max-rate: 100M}]
  use_pg_rewind: true
  rewind: [debug]
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: true
  callbacks: {on_start: x, on_stop: x, on_restart: x, on_reload: x, on_role_change: x}
  pre_promote: x
  before_stop: x
  pg_ctl_timeout: 60
  krbsrvname: postgres
watchdog: {mode: automatic, device: /dev/watchdog, safety_margin: 5, driver: default}
tags: {nofailover: false, failover_priority: 1, nosync: false, sync_priority: 1, clonefrom: false, noloadbalance: false, nostream: false, replicatefrom: b, own: x}
