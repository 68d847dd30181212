# A cloud, a gateway with an MQTT broker, a job that spans both, and Prometheus. After `make image`:
#
#   docker compose -f deploy/compose/compose.yaml up
#   mosquitto_pub -t readings -m '{"pump": "p1", "temperature": 95.5}'
#   docker compose -f deploy/compose/compose.yaml exec cloud efctl get sites
#
# The cloud prints each alarm. Its web UI is at https://localhost:7071; `exec cloud efctl token create --role admin --name me`
# prints a login. Prometheus is at http://localhost:9090.
name: edgeflow

x-edgeflow: &edgeflow
  image: edgeflow:latest
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 20s

services:
  # Creates the shared secrets once. EdgeFlow's image has no shell.
  secrets:
    image: eclipse-mosquitto:2
    entrypoint: [sh, -c]
    command:
      - >-
        for role in site viewer; do
        [ -s /access/$$role ] || echo efs1.$$(head -c 64 /dev/urandom | sha256sum | cut -c 1-64) >/access/$$role;
        done
    volumes: ["access:/access"]

  cloud:
    <<: *edgeflow
    command: [serve]
    environment:
      EDGEFLOW_DATA_DIR: /var/lib/edgeflow
      EDGEFLOW_LISTEN: 0.0.0.0:7070
      EDGEFLOW_HTTP: 0.0.0.0:7071
      EDGEFLOW_NAME: cloud
      EDGEFLOW_ACCESS_SECRETS: /access
      EFCTL_COORDINATOR: /var/lib/edgeflow
    volumes: ["cloud:/var/lib/edgeflow", "access:/access:ro"]
    ports: ["127.0.0.1:7071:7071"]
    depends_on:
      secrets: {condition: service_completed_successfully}
    healthcheck:
      test: [CMD, efctl, get, workers]
      interval: 5s

  gateway:
    <<: *edgeflow
    command: [serve]
    environment:
      EDGEFLOW_DATA_DIR: /var/lib/edgeflow
      EDGEFLOW_PARENT: cloud:7070
      EDGEFLOW_JOIN: /access/site
      EDGEFLOW_SITE: plant-a
      EDGEFLOW_LABELS: broker=mosquitto:1883
    volumes: ["gateway:/var/lib/edgeflow", "access:/access:ro"]
    depends_on:
      cloud: {condition: service_healthy}

  jobs:
    <<: *edgeflow
    command: [--coordinator, /var/lib/edgeflow, apply, --prune, -f, /jobs]
    restart: on-failure
    volumes: ["cloud:/var/lib/edgeflow", "./jobs:/jobs:ro"]
    depends_on: [gateway]

  mosquitto:
    image: eclipse-mosquitto:2
    command: [mosquitto, -c, /mosquitto-no-auth.conf]
    ports: ["127.0.0.1:1883:1883"]

  # Hands the root certificate to Prometheus, which may not read the cloud's data directory.
  roots:
    image: eclipse-mosquitto:2
    entrypoint: [install, -m, "644", /cloud/roots.pem, /access/roots.pem]
    command: []
    volumes: ["cloud:/cloud:ro", "access:/access"]
    depends_on:
      cloud: {condition: service_healthy}

  prometheus:
    image: prom/prometheus
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - access:/access:ro
    ports: ["127.0.0.1:9090:9090"]
    depends_on:
      roots: {condition: service_completed_successfully}

volumes:
  access:
  cloud:
  gateway:
