# Made by "npm run manifests". docs/kubernetes.md says how to install it.
apiVersion: v1
kind: Namespace
metadata:
  name: quorate
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate-operator
  namespace: quorate
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: quorate-operator
rules:
  - { apiGroups: [quorate.dev], resources: [clusters], verbs: [get, list, watch, create] }
  - { apiGroups: [quorate.dev], resources: [backups, restores], verbs: [get, list, watch] }
  - { apiGroups: [quorate.dev], resources: [clusters/status, backups/status, restores/status], verbs: [patch] }
  - { apiGroups: [""], resources: [nodes], verbs: [list, watch] }
  - { apiGroups: [""], resources: [events, pods/eviction], verbs: [create] }
  - { apiGroups: [""], resources: [pods/exec], verbs: [get, create] }
  - { apiGroups: [""], resources: [configmaps, secrets], verbs: [get, list, watch, create, patch] }
  - { apiGroups: [""], resources: [pods, persistentvolumeclaims, services], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [apps], resources: [deployments], verbs: [get, list, watch, create, patch] }
  - { apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [autoscaling], resources: [horizontalpodautoscalers], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [cert-manager.io], resources: [certificates], verbs: [get, create, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: quorate-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - { apiGroups: [quorate.dev], resources: [clusters, backups, restores], verbs: [get, list, watch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: quorate-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - { apiGroups: [quorate.dev], resources: [clusters, backups, restores], verbs: [create, update, patch, delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: quorate-operator
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: quorate-operator }
subjects:
  - { kind: ServiceAccount, name: quorate-operator, namespace: quorate }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-operator
  namespace: quorate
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
      imagePullSecrets: []
      nodeSelector: {}
      priorityClassName: ""
      tolerations:
        # It leaves a dead machine sooner than the usual five minutes.
        - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15 }
        - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15 }
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: operator
          image: "QUORATE_IMAGE"
          args: [operator, --image, "QUORATE_IMAGE"]
          env:
            - { name: NODE_COMPILE_CACHE, value: /tmp/compiled }
          resources: {"requests":{"cpu":"50m","memory":"256Mi"}}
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
