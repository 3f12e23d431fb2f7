---
- name: Deploy a Primacy cluster
  hosts: primacy
  become: true
  roles:
    - primacy
