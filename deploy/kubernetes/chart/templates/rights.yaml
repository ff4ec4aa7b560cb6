apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate-operator
  namespace: {{ .Release.Namespace }}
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
kind: ClusterRoleBinding
metadata:
  name: quorate-operator
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: quorate-operator }
subjects:
  - { kind: ServiceAccount, name: quorate-operator, namespace: {{ .Release.Namespace }} }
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
