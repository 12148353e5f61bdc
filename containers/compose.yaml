# Three dnodes and Grafana, reachable from this machine only. See docs/install.md.
name: marigraph

x-dnode: &dnode
  image: marigraph
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 15s
  ulimits: { nofile: 65536 }
  depends_on:
    secrets: { condition: service_completed_successfully }

x-settings: &settings
  ROOT_PASSWORD: ${ROOT_PASSWORD:?set a password for root in containers/.env}
  PEERS: dnode1 dnode2 dnode3
  MARIGRAPH_MAY_FOUND: ${MARIGRAPH_MAY_FOUND:-1}
  MARIGRAPH_MEMORY: 1GiB
  # Requests through a published port do not come from the container's loopback address.
  MARIGRAPH_HTTP_PLAIN_LOGINS: "1"

services:
  secrets:
    image: marigraph
    build: { context: .., dockerfile: containers/Dockerfile }
    command: [secrets, dnode1, dnode2, dnode3]
    environment: { AUTHORITY_DIR: /var/lib/marigraph/authority }
    volumes: ["secrets:/etc/marigraph/secrets", "authority:/var/lib/marigraph"]
    healthcheck: { disable: true }

  dnode1:
    <<: *dnode
    environment: { <<: *settings, MARIGRAPH_ENDPOINT: "dnode1:6030" }
    volumes: ["dnode1:/var/lib/marigraph", "secrets:/etc/marigraph/secrets:ro"]
    ports: ["127.0.0.1:5433:5433", "127.0.0.1:6041:6041"]

  dnode2:
    <<: *dnode
    environment: { <<: *settings, MARIGRAPH_ENDPOINT: "dnode2:6030" }
    volumes: ["dnode2:/var/lib/marigraph", "secrets:/etc/marigraph/secrets:ro"]
    ports: ["127.0.0.1:5434:5433", "127.0.0.1:6042:6041"]

  dnode3:
    <<: *dnode
    environment: { <<: *settings, MARIGRAPH_ENDPOINT: "dnode3:6030" }
    volumes: ["dnode3:/var/lib/marigraph", "secrets:/etc/marigraph/secrets:ro"]
    ports: ["127.0.0.1:5435:5433", "127.0.0.1:6043:6041"]

  setup:
    image: marigraph
    pull_policy: never
    entrypoint: [psql, -X, "host=dnode1 port=5433 user=root", -f, /setup.sql]
    environment:
      PGPASSWORD: ${ROOT_PASSWORD}
      GRAFANA_PASSWORD: ${GRAFANA_PASSWORD:?set a password for Grafana in containers/.env}
    volumes: ["./setup.sql:/setup.sql:ro"]
    healthcheck: { disable: true }
    depends_on:
      dnode1: { condition: service_healthy }
      dnode2: { condition: service_healthy }
      dnode3: { condition: service_healthy }

  grafana:
    image: grafana/grafana:11.6.0
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD}
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes: ["grafana:/var/lib/grafana", "./grafana.yaml:/etc/grafana/provisioning/datasources/marigraph.yaml:ro"]
    ports: ["127.0.0.1:3000:3000"]
    depends_on:
      setup: { condition: service_completed_successfully }

volumes: { authority: {}, secrets: {}, dnode1: {}, dnode2: {}, dnode3: {}, grafana: {} }
