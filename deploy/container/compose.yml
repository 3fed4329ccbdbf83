# Three brokers, three controllers, a schema registry and Prometheus on one host. Build the image first: see docs/deploy/kubernetes.md.
# Clients on the host connect to 127.0.0.1:9092, and clients in this network to broker-1:19092.
name: millrace

x-environment: &environment
  MILLRACE_SECRET_FILE: /var/lib/millrace-secret/secret
  MILLRACE_CONTROLLERS: controller-1:12092,controller-2:12092,controller-3:12092

x-common: &common
  image: millrace
  pull_policy: never
  environment: *environment
  read_only: true
  cap_drop: [ALL]
  security_opt:
    - no-new-privileges:true
    # To allow io_uring, uncomment this line and run compose in this directory.
    # - seccomp=seccomp.json

x-controller: &controller
  <<: *common
  restart: unless-stopped
  mem_limit: 512m
  environment:
    <<: *environment
    MILLRACE_CONTROLLER_PEERS: 1=controller-1:12092,2=controller-2:12092,3=controller-3:12092
    MILLRACE_CONTROLLER_LISTEN: 0.0.0.0:12092
    MILLRACE_CONTROLLER_METRICS: 0.0.0.0:11092
    MILLRACE_CONTROLLER_DATA: /var/lib/millrace/controller
  depends_on:
    secret: {condition: service_completed_successfully}
  healthcheck:
    test: [CMD, curl, -fsS, "http://127.0.0.1:11092/readyz"]
    interval: 5s
    start_period: 2m

x-broker: &broker
  <<: *common
  restart: unless-stopped
  mem_limit: 1024m
  stop_grace_period: 2m
  environment:
    <<: *environment
    MILLRACE_LISTENERS: INTERNAL://0.0.0.0:19092,HOST://0.0.0.0:9092
    MILLRACE_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT
    MILLRACE_INTER_BROKER_LISTENER_NAME: INTERNAL
    MILLRACE_METRICS: 0.0.0.0:10092
    MILLRACE_DATA: /var/lib/millrace/broker
    # For `docker compose exec broker-1 millrace ...`.
    MILLRACE_BOOTSTRAP: 127.0.0.1:19092
  depends_on:
    defaults: {condition: service_completed_successfully}
  healthcheck:
    test: [CMD, curl, -fsS, "http://127.0.0.1:10092/readyz"]
    interval: 5s
    start_period: 2m

services:
  # Generates the cluster secret at the first start.
  secret:
    <<: *common
    command: [sh, -ec, "cd /var/lib/millrace-secret; umask 077; test -s secret || head -c 32 /dev/urandom | base64 >secret"]
    volumes: ["secret:/var/lib/millrace-secret"]

  controller-1:
    <<: *controller
    command: [millrace-controller, serve, --id=1]
    volumes: ["controller-1:/var/lib/millrace", "secret:/var/lib/millrace-secret:ro"]

  controller-2:
    <<: *controller
    command: [millrace-controller, serve, --id=2]
    volumes: ["controller-2:/var/lib/millrace", "secret:/var/lib/millrace-secret:ro"]

  controller-3:
    <<: *controller
    command: [millrace-controller, serve, --id=3]
    volumes: ["controller-3:/var/lib/millrace", "secret:/var/lib/millrace-secret:ro"]

  # Forms the cluster only at the first `up`, so that lost volumes do not become a new, empty cluster.
  # The brokers start later, so it looks for their data itself.
  init:
    <<: *common
    command:
      - sh
      - -ec
      - |
        cd /var/lib/millrace-secret
        if ls /var/lib/millrace*/broker/metadata.image 2>/dev/null | grep -q .; then
          echo "a broker has data, so no new cluster is formed"
        elif ! test -e formed; then
          millrace quorum init
        fi
        touch formed
    volumes:
      - broker-1:/var/lib/millrace
      - broker-2:/var/lib/millrace-broker-2:ro
      - broker-3:/var/lib/millrace-broker-3:ro
      - secret:/var/lib/millrace-secret
    depends_on:
      controller-1: {condition: service_started}
      controller-2: {condition: service_started}
      controller-3: {condition: service_started}

  # Runs at every `up`, so change these two configs here.
  defaults:
    <<: *common
    command: [millrace-controller, configs, set, default.replication.factor=3, min.insync.replicas=2]
    volumes: ["secret:/var/lib/millrace-secret:ro"]
    depends_on:
      init: {condition: service_completed_successfully}

  broker-1:
    <<: *broker
    command: [millrace-broker, --id=1, "--advertised-listeners=INTERNAL://broker-1:19092,HOST://127.0.0.1:9092"]
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["broker-1:/var/lib/millrace", "secret:/var/lib/millrace-secret:ro"]

  broker-2:
    <<: *broker
    command: [millrace-broker, --id=2, "--advertised-listeners=INTERNAL://broker-2:19092,HOST://127.0.0.1:9093"]
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["broker-2:/var/lib/millrace", "secret:/var/lib/millrace-secret:ro"]

  broker-3:
    <<: *broker
    command: [millrace-broker, --id=3, "--advertised-listeners=INTERNAL://broker-3:19092,HOST://127.0.0.1:9094"]
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["broker-3:/var/lib/millrace", "secret:/var/lib/millrace-secret:ro"]

  registry:
    <<: *common
    restart: unless-stopped
    mem_limit: 512m
    environment:
      MILLRACE_BOOTSTRAP: broker-1:19092,broker-2:19092,broker-3:19092
    command: [millrace, registry, serve, "--listen=0.0.0.0:8081"]
    ports: ["127.0.0.1:8081:8081"]
    volumes: []
    healthcheck:
      test: [CMD, curl, -fsS, "http://127.0.0.1:8081/readyz"]
      interval: 5s
      start_period: 2m

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro,z
      - prometheus:/prometheus

volumes:
  secret:
  controller-1:
  controller-2:
  controller-3:
  broker-1:
  broker-2:
  broker-3:
  prometheus:
