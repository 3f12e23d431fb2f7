# Five members at two sites. Run it with: primacy-sim predict cluster.yml
sites:
  east:
    members: [db1.yml, db2.yml, db3.yml]
    rtt: {west: 20ms}
  west:
    members: [db4.yml, db5.yml]
primary: db1
workload:
  commits_per_second: 500
