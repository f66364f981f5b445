# A complete cluster on one machine: three etcd nodes, two gateways, two replicas of two ranks each, Prometheus and
# Grafana.
#
#     TARGETS=cpu make images && docker compose --file deploy/compose/compose.yaml up
#
# ASSAY_MODEL is the folder of a model; by default a small one with random weights.

x-assay: &assay
  image: ${ASSAY_IMAGE:-assay:0.14.0}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  volumes: ["${ASSAY_MODEL:-../../demo/word-problems}:/models/reward:ro"]
  depends_on: [etcd-0, etcd-1, etcd-2]
  restart: unless-stopped
  stop_grace_period: 60s

x-etcd: &etcd
  image: ${ETCD_IMAGE:-registry.k8s.io/etcd:3.6.8-0}
  entrypoint: [etcd, --listen-peer-urls=http://0.0.0.0:2380, --listen-client-urls=http://0.0.0.0:2379]
  environment:
    # without compaction etcd keeps every revision, and refuses writes when its database reaches 2 GiB
    ETCD_AUTO_COMPACTION_RETENTION: 1h
    ETCD_INITIAL_CLUSTER: etcd-0=http://etcd-0:2380,etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380
  restart: unless-stopped

services:
  etcd-0:
    <<: *etcd
    command: [--name=etcd-0, --initial-advertise-peer-urls=http://etcd-0:2380, --advertise-client-urls=http://etcd-0:2379]
  etcd-1:
    <<: *etcd
    command: [--name=etcd-1, --initial-advertise-peer-urls=http://etcd-1:2380, --advertise-client-urls=http://etcd-1:2379]
  etcd-2:
    <<: *etcd
    command: [--name=etcd-2, --initial-advertise-peer-urls=http://etcd-2:2380, --advertise-client-urls=http://etcd-2:2379]

  gateway-0:
    <<: *assay
    command: &gateway
      [gateway, --model=/models/reward, --listen=0.0.0.0:7600, --http=0.0.0.0:7601,
       "--etcd=http://etcd-0:2379,http://etcd-1:2379,http://etcd-2:2379"]
    ports: ["127.0.0.1:7600:7600"]
  gateway-1:
    <<: *assay
    command: *gateway
    ports: ["127.0.0.1:7602:7600"]

  shard-a-0:
    <<: *assay
    command: [shard, --replica=a, --ranks=0..1, --advertise=shard-a-0:7610, &model --model=/models/reward, &tp --tensor-parallel=2,
              &threads --threads=1, &listen --listen=0.0.0.0:7610, &http --http=0.0.0.0:7611,
              &registry "--etcd=http://etcd-0:2379,http://etcd-1:2379,http://etcd-2:2379"]
  shard-a-1:
    <<: *assay
    command: [shard, --replica=a, --ranks=1..2, --advertise=shard-a-1:7610, *model , *tp , *threads , *listen , *http , *registry ]
  shard-b-0:
    <<: *assay
    command: [shard, --replica=b, --ranks=0..1, --advertise=shard-b-0:7610, *model , *tp , *threads , *listen , *http , *registry ]
  shard-b-1:
    <<: *assay
    command: [shard, --replica=b, --ranks=1..2, --advertise=shard-b-1:7610, *model , *tp , *threads , *listen , *http , *registry ]

  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.13.0}
    command: [--config.file=/etc/prometheus/prometheus.yaml, --storage.tsdb.path=/prometheus]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ../../helm/assay/files/rules.yaml:/etc/prometheus/rules.yaml:ro
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    restart: unless-stopped
  grafana:
    image: ${GRAFANA_IMAGE:-docker.io/grafana/grafana:12.1.0}
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer, GF_ANALYTICS_REPORTING_ENABLED: "false"}
    volumes:
      - ./grafana/datasources:/etc/grafana/provisioning/datasources:ro
      - ./grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../../helm/assay/files/dashboards:/dashboards:ro
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    restart: unless-stopped
