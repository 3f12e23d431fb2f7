---
- name: Choose the packages
  ansible.builtin.set_fact:
    primacy_package_copy: /var/cache/{{ primacy_package | basename }}
    primacy_servers: >-
      {{ [primacy_etcd_package, '' if primacy_witness | bool else primacy_postgresql_package] | select | list }}

- name: Copy Primacy's package
  ansible.builtin.copy:
    src: "{{ primacy_package }}"
    dest: "{{ primacy_package_copy }}"
    mode: "0644"

- name: Install with apt
  when: ansible_facts.os_family == 'Debian'
  block:
    - name: List the installed packages
      ansible.builtin.package_facts:
        manager: apt

    - name: Install PostgreSQL and etcd without starting their services
      ansible.builtin.apt:
        name: "{{ primacy_servers + ['postgresql-common'] }}"
        update_cache: true
        policy_rc_d: 101
      when: (primacy_servers + ['postgresql-common']) is not subset(ansible_facts.packages | list)

    - name: Install the .deb
      ansible.builtin.apt:
        deb: "{{ primacy_package_copy }}"

- name: Install with dnf
  when: ansible_facts.os_family == 'RedHat'
  block:
    - name: Install PostgreSQL and etcd
      ansible.builtin.dnf:
        name: "{{ primacy_servers }}"

    - name: Install the .rpm, which is not signed
      ansible.builtin.dnf:
        name: "{{ primacy_package_copy }}"
        install_weak_deps: false
        disable_gpg_check: true

- name: List the services
  ansible.builtin.service_facts:

- name: Stop and disable the distribution's PostgreSQL and etcd
  ansible.builtin.systemd:
    name: "{{ item }}"
    state: stopped
    enabled: false
  loop: "{{ primacy_competing_services }}"
  when: ansible_facts.services[item].status | default('not-found') != 'not-found'
