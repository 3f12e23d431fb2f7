---
# The input or the output contains a join token, so only stderr is shown.
- name: Run the command
  ansible.builtin.command:
    argv: "{{ ['/usr/bin/primacy'] + primacy_command + ['-o', 'json'] }}"
    stdin: "{{ primacy_command_input | default(omit) }}"
  delegate_to: "{{ primacy_command_host | default(inventory_hostname) }}"
  register: primacy_result
  changed_when: true
  failed_when: false
  no_log: true

- name: Check the command's result
  ansible.builtin.fail:
    msg: "primacy {{ primacy_command | first }} failed: {{ primacy_result.stderr | default(primacy_result.msg) }}"
  when: primacy_result.rc | default(1) != 0
