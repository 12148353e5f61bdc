# A cluster of three dnodes. It needs the secret "marigraph"; see docs/install.md.
apiVersion: v1
kind: Service
metadata: { name: marigraph-peers }
spec:
  clusterIP: None
  # Dnodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: { app: marigraph }
  ports: [{ name: rpc, port: 6030 }]
---
apiVersion: v1
kind: Service
metadata: { name: marigraph }
spec:
  selector: { app: marigraph }
  ports: [{ name: postgres, port: 5433 }, { name: http, port: 6041 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: marigraph }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: marigraph } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: marigraph }
spec:
  serviceName: marigraph-peers
  replicas: 3
  # After a full restart, no pod becomes ready until a second one runs.
  podManagementPolicy: Parallel
  # This gives a restarted dnode time to catch up before an update stops the next one.
  minReadySeconds: 30
  selector: { matchLabels: { app: marigraph } }
  template:
    metadata: { labels: { app: marigraph } }
    spec:
      # Service links would set variables such as MARIGRAPH_PORT, which the server takes for settings.
      enableServiceLinks: false
      securityContext: { runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: { matchLabels: { app: marigraph } }
      containers:
        - name: marigraph
          image: marigraph
          imagePullPolicy: IfNotPresent
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: PEERS, value: marigraph-0.marigraph-peers marigraph-1.marigraph-peers marigraph-2.marigraph-peers }
            - { name: MARIGRAPH_ENDPOINT, value: "$(POD).marigraph-peers:6030" }
            # This is empty unless the pods carry the zone of their node as a label.
            - name: MARIGRAPH_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # Change this to "0" once the cluster exists.
            - { name: MARIGRAPH_MAY_FOUND, value: "1" }
            - { name: MARIGRAPH_ROOT_PASSWORD_FILE, value: /etc/marigraph/secrets/root-password }
            - { name: MARIGRAPH_HTTP_TLS_CERT, value: /etc/marigraph/secrets/tls.crt }
            - { name: MARIGRAPH_HTTP_TLS_KEY, value: /etc/marigraph/secrets/tls.key }
            - { name: MARIGRAPH_PG_TLS_CERT, value: /etc/marigraph/secrets/tls.crt }
            - { name: MARIGRAPH_PG_TLS_KEY, value: /etc/marigraph/secrets/tls.key }
          ports: [{ name: postgres, containerPort: 5433 }, { name: http, containerPort: 6041 }]
          readinessProbe:
            httpGet: { path: /health, port: http }
            # The disruption budget ignores minReadySeconds, so this gives a dnode time to catch up during a drain.
            initialDelaySeconds: 30
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe: { httpGet: { path: /live, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
          # The service needs a moment to stop sending new connections to a pod that is being deleted.
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          resources: { requests: { cpu: "1", memory: 4Gi }, limits: { memory: 4Gi } }
          volumeMounts:
            - { name: data, mountPath: /var/lib/marigraph }
            - { name: secrets, mountPath: /etc/marigraph/secrets, readOnly: true }
      volumes: [{ name: secrets, secret: { secretName: marigraph, defaultMode: 0440 } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } }
