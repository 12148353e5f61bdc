# Loads every dashboard in a directory. See docs/grafana.md.
apiVersion: 1

providers:
  - name: Marigraph
    type: file
    folder: Marigraph
    options:
      path: $GRAFANA_DASHBOARDS
