# Loads trouped's dashboard into Grafana in the `demo` profile of compose.yaml.
apiVersion: 1
providers:
  - name: trouped
    type: file
    options:
      path: /etc/grafana/dashboards
