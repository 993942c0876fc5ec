# An encrypted cluster of three schedulers, three stores and two gateways. Its Secrets come from
# `tinykv-ctl setup --kubernetes tinykv`. See docs/operate/containers.md.
apiVersion: v1
kind: Namespace
metadata: {name: tinykv, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: tinykv}
data:
  scheduler.toml: |
    data-dir = "/var/lib/tinykv/scheduler"
    client-urls = "https://0.0.0.0:2379"
    peer-urls = "https://0.0.0.0:2380"
    status-addr = "0.0.0.0:2381"
    join = [
      "https://scheduler-0.scheduler.tinykv.svc:2379",
      "https://scheduler-1.scheduler.tinykv.svc:2379",
      "https://scheduler-2.scheduler.tinykv.svc:2379",
    ]
    [etcd]
    ca = "/etcd-tls/ca.pem"
    certificate = "/etcd-tls/certificate.pem"
    key = "/etcd-tls/key.pem"
    [security]
    ca = "/tls/ca.pem"
    certificate = "/tls/certificate.pem"
    key = "/tls/key.pem"
  store.toml: |
    path = "/var/lib/tinykv/store"
    addr = "0.0.0.0:20160"
    status-addr = "0.0.0.0:20180"
    scheduler = "scheduler-0.scheduler.tinykv.svc:2379,scheduler-1.scheduler.tinykv.svc:2379,scheduler-2.scheduler.tinykv.svc:2379"
    [security]
    ca = "/tls/ca.pem"
    certificate = "/tls/certificate.pem"
    key = "/tls/key.pem"
  gateway.toml: |
    addr = "0.0.0.0:2383"
    scheduler = "scheduler-0.scheduler.tinykv.svc:2379,scheduler-1.scheduler.tinykv.svc:2379,scheduler-2.scheduler.tinykv.svc:2379"
    [etcd]
    addr = "0.0.0.0:2384"
    # Each of the two ports may take twice this much of the pod's memory.
    [limits]
    bytes = "128MiB"
    [security]
    ca = "/tls/ca.pem"
    certificate = "/tls/certificate.pem"
    key = "/tls/key.pem"
---
apiVersion: v1
kind: Service
metadata: {name: scheduler, namespace: tinykv}
spec:
  clusterIP: None
  # These pods need each other to become ready.
  publishNotReadyAddresses: true
  selector: {app: scheduler}
  ports: [{name: grpc, port: 2379}, {name: status, port: 2381}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: scheduler, namespace: tinykv}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: scheduler}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: scheduler, namespace: tinykv}
spec:
  serviceName: scheduler
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: scheduler}}
  template:
    metadata: {labels: {app: scheduler}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      dnsConfig: {options: [{name: timeout, value: "1"}]}
      topologySpreadConstraints:
        - {topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: scheduler}}}
      containers:
        - name: scheduler
          image: tinykv:0.7.0
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          # Only the first scheduler may form a cluster, and only if the others have none.
          command:
            - sh
            - -c
            - |
              url=https://$POD.scheduler.tinykv.svc
              [ "$POD" != scheduler-0 ] || export TINYSCHEDULER_INITIAL_CLUSTER="$POD=$url:2380"
              exec tinyscheduler-server --config=/settings/scheduler.toml --name="$POD" \
                  --advertise-client-urls="$url:2379" --advertise-peer-urls="$url:2380"
          # The port responds only once a majority of the schedulers runs, and a restart would not help with that.
          startupProbe: {httpGet: {scheme: HTTPS, path: /livez, port: 2381}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 100000}
          livenessProbe: {httpGet: {scheme: HTTPS, path: /livez, port: 2381}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 12}
          readinessProbe: {httpGet: {scheme: HTTPS, path: /readyz, port: 2381}, periodSeconds: 5, timeoutSeconds: 5}
          resources: {requests: {cpu: 100m}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: settings, mountPath: /settings}
            - {name: tls, mountPath: /tls}
            - {name: etcd, mountPath: /etcd-tls}
            - {name: data, mountPath: /var/lib/tinykv}
      volumes:
        - {name: settings, configMap: {name: settings}}
        - {name: tls, secret: {secretName: scheduler}}
        - {name: etcd, secret: {secretName: etcd}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: store, namespace: tinykv}
spec:
  clusterIP: None
  # These pods need each other to become ready.
  publishNotReadyAddresses: true
  selector: {app: store}
  ports: [{name: grpc, port: 20160}, {name: status, port: 20180}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store, namespace: tinykv}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: store}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store, namespace: tinykv}
spec:
  serviceName: store
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      dnsConfig: {options: [{name: timeout, value: "1"}]}
      topologySpreadConstraints:
        - {topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: store}}}
      containers:
        - name: store
          image: tinykv:0.7.0
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          command: [tinykv-server, --config=/settings/store.toml, --set=advertise-addr=$(POD).store.tinykv.svc:20160]
          # Only the leaders know whether this store has caught up. Until it has, no other store may be stopped.
          startupProbe:
            exec:
              command:
                - sh
                - -c
                - |
                  id=$(tinykv-ctl --bundle=/tls --timeout=5s stores | awk "/ $POD[.]/ { print \$1 }")
                  exec tinykv-ctl --bundle=/tls store wait "$id"
            periodSeconds: 5
            timeoutSeconds: 30
            failureThreshold: 100000
          livenessProbe: {httpGet: {scheme: HTTPS, path: /livez, port: 20180}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 12}
          readinessProbe: {httpGet: {scheme: HTTPS, path: /readyz, port: 20180}, periodSeconds: 5, timeoutSeconds: 5}
          # A store sizes its caches by this limit.
          resources: {requests: {cpu: 100m}, limits: {memory: 2Gi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: settings, mountPath: /settings}
            - {name: tls, mountPath: /tls}
            - {name: data, mountPath: /var/lib/tinykv}
      volumes:
        - {name: settings, configMap: {name: settings}}
        - {name: tls, secret: {secretName: store}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: gateway, namespace: tinykv}
spec:
  clusterIP: None
  selector: {app: gateway}
  ports: [{name: http, port: 2383}, {name: etcd, port: 2384}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: gateway, namespace: tinykv}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: gateway}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: gateway, namespace: tinykv}
spec:
  serviceName: gateway
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: gateway}}
  template:
    metadata: {labels: {app: gateway}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      dnsConfig: {options: [{name: timeout, value: "1"}]}
      topologySpreadConstraints:
        - {topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, nodeTaintsPolicy: Honor, labelSelector: {matchLabels: {app: gateway}}}
      containers:
        - name: gateway
          image: tinykv:0.7.0
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          command: [tinykv-gateway, --config=/settings/gateway.toml, --set=advertise-host=$(POD).gateway.tinykv.svc]
          # The port responds only once a majority of the schedulers runs, and a restart would not help with that.
          startupProbe: {httpGet: {scheme: HTTPS, path: /livez, port: 2384}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 100000}
          livenessProbe: {httpGet: {scheme: HTTPS, path: /livez, port: 2384}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 12}
          readinessProbe: {httpGet: {scheme: HTTPS, path: /readyz, port: 2384}, periodSeconds: 5, timeoutSeconds: 5}
          resources: {requests: {cpu: 100m}, limits: {memory: 1Gi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: settings, mountPath: /settings}
            - {name: tls, mountPath: /tls}
      volumes:
        - {name: settings, configMap: {name: settings}}
        - {name: tls, secret: {secretName: gateway}}
---
# A place to run tinykv-ctl, which must be able to resolve the names of the pods.
apiVersion: apps/v1
kind: Deployment
metadata: {name: admin, namespace: tinykv}
spec:
  selector: {matchLabels: {app: admin}}
  template:
    metadata: {labels: {app: admin}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      terminationGracePeriodSeconds: 1
      containers:
        - name: admin
          image: tinykv:0.7.0
          command: [sleep, infinity]
          env: [{name: TINYKV_BUNDLE, value: /tls}]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: tls, mountPath: /tls}]
      volumes: [{name: tls, secret: {secretName: admin}}]
