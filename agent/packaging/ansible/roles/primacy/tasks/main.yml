---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - primacy_package is file
      - inventory_hostname in primacy_hosts
    fail_msg: Set primacy_package to the path of Primacy's .deb or .rpm, and list this host in primacy_hosts.
    quiet: true

- name: Install the packages
  ansible.builtin.import_tasks: install.yml

- name: Create or join the cluster
  ansible.builtin.import_tasks: cluster.yml
