---
primacy:
  hosts:
    db1: {ansible_host: 10.0.0.1}
    db2: {ansible_host: 10.0.0.2}
    db3: {ansible_host: 10.0.0.3}
