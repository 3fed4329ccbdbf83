# Generated from deploy/helm/millrace. To update it, run: MILLRACE_WRITE_DOCS=1 scripts/test test_chart
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: millrace-controller
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
---
apiVersion: v1
kind: Service
metadata:
  name: millrace-controller
  labels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
spec:
  clusterIP: None
  # The pods must reach each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
  ports:
    - {name: control, port: 12092}
    - {name: metrics, port: 11092}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: millrace-controller
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: millrace
    app.kubernetes.io/version: 0.6.0
spec:
  serviceName: millrace-controller
  replicas: 3
  # A pod's ordinal is its id, and ids start at 1.
  ordinals: {start: 1}
  # No controller is ready without a majority, so a cold start needs all pods at once.
  podManagementPolicy: Parallel
  # Time for clients to reconnect. The readiness probe is what waits for catch-up.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: controller
        app.kubernetes.io/name: millrace
      annotations:
        millrace/security: secured
    spec:
      terminationGracePeriodSeconds: 30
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
            matchLabels: {app.kubernetes.io/name: "millrace", app.kubernetes.io/component: controller}
      containers:
        - name: controller
          image: "millrace:local"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command:
            - millrace-controller
            - serve
            - --id=$(ORDINAL)
            - --listen=[::]:12092
            - --peers=1=millrace-controller-1.millrace-controller:12092,2=millrace-controller-2.millrace-controller:12092,3=millrace-controller-3.millrace-controller:12092
            - --metrics=[::]:11092
            - --data=/var/lib/millrace/controller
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
          ports:
            - {name: control, containerPort: 12092}
            - {name: metrics, containerPort: 11092}
          resources:
            limits:
              memory: 1024Mi
            requests:
              cpu: 500m
              memory: 1024Mi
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
      volumes:
        - name: secret
          secret: {secretName: "millrace", defaultMode: 288} # 0440
        - name: control-tls
          secret: {secretName: "millrace-control-tls", defaultMode: 288} # 0440
        - name: metrics
          secret: {secretName: "millrace-metrics", defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
