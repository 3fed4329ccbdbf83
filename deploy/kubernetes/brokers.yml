# Generated from deploy/helm/millrace. To update it, run: MILLRACE_WRITE_DOCS=1 scripts/test test_chart
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: millrace-broker
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
---
# Clients inside Kubernetes bootstrap from this Service.
apiVersion: v1
kind: Service
metadata:
  name: "millrace"
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: bootstrap}
spec:
  # No broker is ready while the controllers are down, but they keep serving.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
  ports:
    - {name: kafka, port: 9092}
---
apiVersion: v1
kind: Service
metadata:
  name: millrace-broker
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
spec:
  clusterIP: None
  # The pods must reach each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
  ports:
    - {name: kafka, port: 9092}
    - {name: metrics, port: 10092}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: millrace-broker
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/name: millrace
    app.kubernetes.io/version: 0.6.0
spec:
  serviceName: millrace-broker
  replicas: 3
  # A pod's ordinal is its id, and ids start at 1.
  ordinals: {start: 1}
  # No controller is ready without a majority, so a cold start needs all pods at once.
  podManagementPolicy: Parallel
  # Time for clients to reconnect. The readiness probe is what waits for catch-up.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/name: millrace
      annotations:
        millrace/security: secured
    spec:
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      # Service links would add MILLRACE_* variables that are not settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65534
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65534
        runAsNonRoot: true
        runAsUser: 65534
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # Failed, cordoned and control-plane nodes must not count as empty ones.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: broker}
      containers:
        - name: broker
          image: "millrace:local"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command:
            - millrace-broker
            - --id=$(ORDINAL)
            - --listeners=SASL_SSL://[::]:9092
            - --advertised-listeners=SASL_SSL://$(POD).millrace-broker.$(NAMESPACE).svc:9092
            - --listener-config=sasl_ssl.ssl.keystore.location=/var/lib/millrace-internal-tls/tls.crt
            - --listener-config=sasl_ssl.ssl.key.location=/var/lib/millrace-internal-tls/tls.key
            - --listener-config=sasl_ssl.ssl.truststore.location=/var/lib/millrace-internal-tls/ca.crt
            - --listener-config=sasl_ssl.ssl.client.auth=none
            - --sasl-enabled-mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
            - --authorizer-class-name=standard
            - --super-users=User:admin
            - --allow-quorum-changes=false
            - --tail-dir=/run/millrace
            - --metrics=[::]:10092
            - --data=/var/lib/millrace/broker
            - --metrics-token-file=/var/lib/millrace-metrics/token
            - --metrics-tls=true
          env:
            - name: MILLRACE_SECRET_FILE
              value: /var/lib/millrace-secret/secret
            - name: MILLRACE_CONTROLLERS
              value: millrace-controller-1.millrace-controller:12092,millrace-controller-2.millrace-controller:12092,millrace-controller-3.millrace-controller:12092
            - {name: MILLRACE_TLS_CERT, value: /var/lib/millrace-control-tls/tls.crt}
            - {name: MILLRACE_TLS_KEY, value: /var/lib/millrace-control-tls/tls.key}
            - {name: MILLRACE_TLS_CA, value: /var/lib/millrace-control-tls/ca.crt}
            - name: ORDINAL
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: metrics, containerPort: 10092}
          resources:
            limits:
              cpu: "2"
              memory: 2048Mi
            requests:
              cpu: "2"
              memory: 2048Mi
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: secret, mountPath: /var/lib/millrace-secret, readOnly: true}
            - {name: control-tls, mountPath: /var/lib/millrace-control-tls, readOnly: true}
            - {name: data, mountPath: /var/lib/millrace}
            - {name: metrics, mountPath: /var/lib/millrace-metrics, readOnly: true}
            # The propagation shows the broker that the node has mounted this memory, which therefore outlives the container.
            - {name: tail, mountPath: /run/millrace, mountPropagation: HostToContainer}
            - {name: internal-tls, mountPath: /var/lib/millrace-internal-tls, readOnly: true}
            - {name: admin, mountPath: /var/lib/millrace-admin, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: "millrace", defaultMode: 288} # 0440
        - name: control-tls
          secret: {secretName: "millrace-control-tls", defaultMode: 288} # 0440
        - name: metrics
          secret: {secretName: "millrace-metrics", defaultMode: 288} # 0440
        # Survives a restart of the container. What it holds counts against the memory limit.
        - name: tail
          emptyDir: {medium: Memory, sizeLimit: 512Mi}
        - name: internal-tls
          secret: {secretName: "millrace-tls", defaultMode: 288} # 0440
        - name: admin
          secret: {secretName: "millrace-admin", defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
