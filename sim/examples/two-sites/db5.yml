scope: main
name: db5
restapi:
  listen: 10.2.0.5:8008
etcd3:
  hosts: 10.1.0.1:2379,10.1.0.2:2379,10.1.0.3:2379,10.2.0.4:2379,10.2.0.5:2379
postgresql:
  listen: 10.2.0.5:5432
  data_dir: /var/lib/primacy/main/data
  authentication:
    superuser: {username: postgres, password: "change me"}
    replication: {username: replicator, password: "change me too"}
primacy:
  etcd:
    data_dir: /var/lib/primacy/main/etcd
