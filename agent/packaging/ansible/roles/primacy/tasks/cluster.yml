---
# Asking every host, and not only those of the play, keeps `--limit NEW_HOST` from creating a second cluster.
- name: Look for existing members  # noqa: run-once[task]
  ansible.builtin.stat:
    path: "{{ primacy_config_file }}"
    get_checksum: false
  delegate_to: "{{ item }}"
  loop: "{{ primacy_hosts }}"
  run_once: true
  ignore_unreachable: true
  register: primacy_files

- name: Sort the hosts
  ansible.builtin.set_fact:
    primacy_members: >-
      {{ primacy_files.results | selectattr('stat', 'defined') | selectattr('stat.exists') | map(attribute='item')
         | list }}
    primacy_unreachable: "{{ primacy_files.results | rejectattr('stat', 'defined') | map(attribute='item') | list }}"
    primacy_founder: >-
      {% for host in primacy_hosts if not hostvars[host].primacy_witness | default(false) | bool -%}
      {{ host if loop.first else '' }}
      {%- endfor %}
    primacy_options: >-
      {{ ['--config-file', primacy_config_file, '--name', primacy_name]
         + (['--address', primacy_address] if primacy_address else [])
         + (['--site', primacy_site] if primacy_site else []) }}

- name: Check that no cluster exists before creating one
  ansible.builtin.assert:
    that:
      - not primacy_unreachable
      - primacy_founder in ansible_play_batch
    fail_msg: >-
      No member was found. Creating a cluster needs all of primacy_hosts reachable, and the first that is no witness
      in the play.
    quiet: true
  when: not primacy_members

- name: Create the cluster
  ansible.builtin.include_tasks: run.yml
  vars:
    primacy_command: "{{ ['init', '--scope', primacy_scope] + primacy_options + primacy_init_options }}"
  when: not primacy_members and inventory_hostname == primacy_founder

- name: Start the existing members
  ansible.builtin.systemd:
    name: "{{ 'primacy' if primacy_instance == 'primacy' else 'primacy@' + primacy_instance }}"
    state: started
    enabled: true
  vars:
    primacy_instance: "{{ primacy_config_file | basename | splitext | first }}"
  when: inventory_hostname in primacy_members

- name: Join the cluster
  when: inventory_hostname not in (primacy_members or [primacy_founder])
  block:
    - name: Get a join token
      ansible.builtin.include_tasks: run.yml
      vars:
        primacy_command: [token, --config-file, "{{ primacy_config_file }}", --ttl, 1h]
        primacy_command_host: "{{ primacy_members | first | default(primacy_founder) }}"

    - name: Keep the token
      ansible.builtin.set_fact:
        primacy_token: "{{ primacy_result.stdout | from_json }}"
      no_log: true

    - name: Join with the token
      ansible.builtin.include_tasks: run.yml
      vars:
        primacy_command: >-
          {{ ['join', primacy_token.members | join(','), '--token-file', '-'] + primacy_options
             + (['--witness'] if primacy_witness | bool else []) + primacy_join_options }}
        primacy_command_input: "{{ primacy_token.token }}"
