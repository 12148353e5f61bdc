# Connects Grafana's built-in PostgreSQL data source to Marigraph. See docs/grafana.md.
apiVersion: 1

datasources:
  - name: Marigraph
    uid: marigraph
    type: postgres
    url: 127.0.0.1:5433
    user: grafana
    secureJsonData:
      password: $GRAFANA_DB_PASSWORD
    jsonData:
      database: power
      sslmode: disable
      postgresVersion: 1500
      timescaledb: false
      # The minimum of $__interval. The readings are hourly.
      timeInterval: 1h
