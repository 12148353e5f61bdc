# The data source of the Grafana in compose.yaml.
apiVersion: 1
datasources:
  - name: Marigraph
    type: postgres
    isDefault: true
    url: dnode1:5433
    user: grafana
    secureJsonData: { password: $GF_SECURITY_ADMIN_PASSWORD }
    jsonData: { database: metrics, sslmode: disable, postgresVersion: 1500 }
