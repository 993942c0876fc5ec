# Three schedulers and three stores on one machine, without encryption. Load the image of `make package FORMAT=image` first.
#
#   docker compose --file compose.yml up --detach
#   docker compose --file compose.yml exec store1 tinykv-ctl --scheduler=172.28.0.11:2379,172.28.0.12:2379,172.28.0.13:2379 status
#
# Clients connect to each store themselves, so the servers have fixed addresses, and no port is published.
x-server: &server
  image: tinykv:0.4.0
  restart: on-failure

services:
  scheduler1:
    <<: *server
    command: tinyscheduler-server --insecure --name=s1 --client-urls=http://172.28.0.11:2379 --status-addr=172.28.0.11:2381 --http-addr=172.28.0.11:2382 --initial-cluster=s1=http://172.28.0.11:2380,s2=http://172.28.0.12:2380,s3=http://172.28.0.13:2380
    networks: {tinykv: {ipv4_address: 172.28.0.11}}
    volumes: ["scheduler1:/var/lib/tinykv"]
  scheduler2:
    <<: *server
    command: tinyscheduler-server --insecure --name=s2 --client-urls=http://172.28.0.12:2379 --status-addr=172.28.0.12:2381 --http-addr=172.28.0.12:2382 --initial-cluster=s1=http://172.28.0.11:2380,s2=http://172.28.0.12:2380,s3=http://172.28.0.13:2380
    networks: {tinykv: {ipv4_address: 172.28.0.12}}
    volumes: ["scheduler2:/var/lib/tinykv"]
  scheduler3:
    <<: *server
    command: tinyscheduler-server --insecure --name=s3 --client-urls=http://172.28.0.13:2379 --status-addr=172.28.0.13:2381 --http-addr=172.28.0.13:2382 --initial-cluster=s1=http://172.28.0.11:2380,s2=http://172.28.0.12:2380,s3=http://172.28.0.13:2380
    networks: {tinykv: {ipv4_address: 172.28.0.13}}
    volumes: ["scheduler3:/var/lib/tinykv"]
  store1:
    <<: *server
    command: tinykv-server --insecure --path=store --addr=172.28.0.21:20160 --status-addr=172.28.0.21:20180 --scheduler=172.28.0.11:2379,172.28.0.12:2379,172.28.0.13:2379
    networks: {tinykv: {ipv4_address: 172.28.0.21}}
    volumes: ["store1:/var/lib/tinykv"]
  store2:
    <<: *server
    command: tinykv-server --insecure --path=store --addr=172.28.0.22:20160 --status-addr=172.28.0.22:20180 --scheduler=172.28.0.11:2379,172.28.0.12:2379,172.28.0.13:2379
    networks: {tinykv: {ipv4_address: 172.28.0.22}}
    volumes: ["store2:/var/lib/tinykv"]
  store3:
    <<: *server
    command: tinykv-server --insecure --path=store --addr=172.28.0.23:20160 --status-addr=172.28.0.23:20180 --scheduler=172.28.0.11:2379,172.28.0.12:2379,172.28.0.13:2379
    networks: {tinykv: {ipv4_address: 172.28.0.23}}
    volumes: ["store3:/var/lib/tinykv"]

networks:
  tinykv:
    ipam: {config: [{subnet: 172.28.0.0/24}]}

volumes: {scheduler1: {}, scheduler2: {}, scheduler3: {}, store1: {}, store2: {}, store3: {}}
