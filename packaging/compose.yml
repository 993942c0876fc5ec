# Three schedulers, three stores and two gateways on one machine, without encryption. See docs/operate/containers.md.
name: tinykv

x-server: &server
  image: tinykv:0.7.0
  restart: unless-stopped
  stop_grace_period: 30s

x-check: &check {interval: 5s, timeout: 5s, start_period: 1m}

x-schedulers: &schedulers http://scheduler1:2379,http://scheduler2:2379,http://scheduler3:2379

x-scheduler: &scheduler
  <<: *server
  environment:
    TINYSCHEDULER_SECURITY_INSECURE: "true"
    TINYSCHEDULER_CLIENT_URLS: http://0.0.0.0:2379
    TINYSCHEDULER_PEER_URLS: http://0.0.0.0:2380
    TINYSCHEDULER_JOIN: *schedulers
    TINYSCHEDULER_DATA_DIR: /var/lib/tinykv/scheduler
  healthcheck: {<<: *check, test: "curl --fail --silent http://127.0.0.1:2381/readyz"}

x-store: &store
  <<: *server
  # A store sizes its caches by this limit.
  mem_limit: 1g
  environment:
    TINYKV_SECURITY_INSECURE: "true"
    TINYKV_ADDR: 0.0.0.0:20160
    TINYKV_SCHEDULER: *schedulers
    TINYKV_PATH: /var/lib/tinykv/store
  healthcheck: {<<: *check, test: "curl --fail --silent http://127.0.0.1:20180/readyz"}

x-gateway: &gateway
  <<: *server
  environment:
    TINYGATEWAY_SECURITY_INSECURE: "true"
    TINYGATEWAY_ADDR: 0.0.0.0:2383
    TINYGATEWAY_ETCD_ADDR: 0.0.0.0:2384
    TINYGATEWAY_SCHEDULER: *schedulers
  healthcheck: {<<: *check, test: "curl --fail --silent http://127.0.0.1:2384/readyz"}

services:
  scheduler1:
    <<: *scheduler
    command: tinyscheduler-server --name=scheduler1 --advertise-client-urls=http://scheduler1:2379 --initial-cluster=scheduler1=http://scheduler1:2380
    volumes: ["scheduler1:/var/lib/tinykv"]
  scheduler2:
    <<: *scheduler
    command: tinyscheduler-server --name=scheduler2 --advertise-client-urls=http://scheduler2:2379 --advertise-peer-urls=http://scheduler2:2380
    volumes: ["scheduler2:/var/lib/tinykv"]
  scheduler3:
    <<: *scheduler
    command: tinyscheduler-server --name=scheduler3 --advertise-client-urls=http://scheduler3:2379 --advertise-peer-urls=http://scheduler3:2380
    volumes: ["scheduler3:/var/lib/tinykv"]
  store1:
    <<: *store
    command: tinykv-server --set=advertise-addr=store1:20160
    volumes: ["store1:/var/lib/tinykv"]
  store2:
    <<: *store
    command: tinykv-server --set=advertise-addr=store2:20160
    volumes: ["store2:/var/lib/tinykv"]
  store3:
    <<: *store
    command: tinykv-server --set=advertise-addr=store3:20160
    volumes: ["store3:/var/lib/tinykv"]
  gateway1:
    <<: *gateway
    command: tinykv-gateway --set=advertise-host=gateway1
    ports: ["127.0.0.1:2383:2383", "127.0.0.1:2384:2384"]
  gateway2:
    <<: *gateway
    command: tinykv-gateway --set=advertise-host=gateway2
    ports: ["127.0.0.1:12383:2383", "127.0.0.1:12384:2384"]

volumes: {scheduler1: {}, scheduler2: {}, scheduler3: {}, store1: {}, store2: {}, store3: {}}
