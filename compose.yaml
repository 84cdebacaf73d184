# Three members on a private network, reachable from this machine, with data in named volumes:
#   docker compose up -d --build && docker compose exec m1 troupectl tree
# For a single member, use compose.single.yaml.
name: trouped

x-member: &member
  build:
    context: .
    args:
      PYTHON_IMAGE: ${PYTHON_IMAGE:-python:3.11-slim}
  image: trouped:latest
  read_only: true
  tmpfs:
    - /run/trouped:mode=1777,size=16m
    - /tmp:mode=1777,size=16m
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  stop_grace_period: 10s
  # A member that was removed from its cluster exits with 0 and must not be restarted. A member
  # that was stopped exits with --stopped-exit-code, so it is restarted after a reboot.
  restart: on-failure

services:
  m1:
    <<: *member
    command:
      - --name=m1
      - --data-dir=/var/lib/trouped/m1.etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://m1:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://m1:2380
      - --initial-cluster=m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=trouped
      - --stopped-exit-code=143
    ports:
      - "127.0.0.1:2379:2379"
    volumes:
      - m1:/var/lib/trouped

  m2:
    <<: *member
    command:
      - --name=m2
      - --data-dir=/var/lib/trouped/m2.etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://m2:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://m2:2380
      - --initial-cluster=m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=trouped
      - --stopped-exit-code=143
    ports:
      - "127.0.0.1:22379:2379"
    volumes:
      - m2:/var/lib/trouped

  m3:
    <<: *member
    command:
      - --name=m3
      - --data-dir=/var/lib/trouped/m3.etcd
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://m3:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://m3:2380
      - --initial-cluster=m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
      - --initial-cluster-state=new
      - --initial-cluster-token=trouped
      - --stopped-exit-code=143
    ports:
      - "127.0.0.1:32379:2379"
    volumes:
      - m3:/var/lib/trouped

volumes:
  m1:
  m2:
  m3:
