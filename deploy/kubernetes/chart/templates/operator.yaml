{{- $image := required "name the image of Dockerfile.postgres: --set image=registry.example.com/quorate:0.5.0" .Values.image -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-operator
  namespace: {{ .Release.Namespace }}
spec:
  # Databases fail over without it, so one is enough.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate-operator
    spec:
      serviceAccountName: quorate-operator
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      priorityClassName: {{ quote .Values.priorityClassName }}
      tolerations:
        # It leaves a dead machine sooner than the usual five minutes.
        - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15 }
        - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15 }
        {{- range .Values.tolerations }}
        - {{ toJson . }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: operator
          image: {{ quote $image }}
          args: [operator, --image, {{ quote $image }}]
          env:
            - { name: NODE_COMPILE_CACHE, value: /tmp/compiled }
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: tmp
          emptyDir: {}
