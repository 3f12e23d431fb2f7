---
# The .deb or .rpm on the control node. A newer one upgrades the running members without a restart.
primacy_package: ""

# All hosts of the cluster, also when the play is limited to some. The first that is no witness creates the cluster.
primacy_hosts: "{{ groups['primacy'] }}"

primacy_scope: main
primacy_name: "{{ inventory_hostname_short }}"
# The address that the other members connect to. If it is empty, Primacy chooses it from the routing table.
primacy_address: ""
# The data center or availability zone of this host. Set it for all hosts or for none.
primacy_site: ""
# A witness runs etcd, but no PostgreSQL.
primacy_witness: false
# Another name than primacy.yml selects the unit primacy@NAME, for a further cluster on the same hosts.
primacy_config_file: /etc/primacy/primacy.yml

# Further arguments of `primacy init` and `primacy join`, such as [--port, "5433"].
primacy_init_options: []
primacy_join_options: []

# An empty name installs nothing.
primacy_postgresql_package: "{{ 'postgresql' if ansible_facts.os_family == 'Debian' else 'postgresql-server' }}"
primacy_etcd_package: "{{ 'etcd-server' if ansible_facts.os_family == 'Debian' else 'etcd' }}"
# The distribution's services, which would occupy the same ports. The role stops and disables them.
primacy_competing_services: [postgresql.service, etcd.service]
