# Made by "npm run manifests". docs/kubernetes.md says how to install it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusters.quorate.dev
spec:
  group: quorate.dev
  scope: Namespaced
  names:
    kind: Cluster
    singular: cluster
    plural: clusters
    shortNames:
      - qcluster
    categories:
      - quorate
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Writes
          jsonPath: .status.writes
          type: string
        - name: Leader
          jsonPath: .status.leader
          type: string
        - name: Nodes
          jsonPath: .status.nodes
          type: string
        - name: Gateways
          jsonPath: .status.gateways
          type: string
        - name: Backup
          jsonPath: .status.lastBackup
          type: date
        - name: Age
          jsonPath: .metadata.creationTimestamp
          type: date
        - name: Status
          jsonPath: .status.message
          type: string
      schema:
        openAPIV3Schema:
          type: object
          required:
            - spec
          properties:
            spec:
              type: object
              properties:
                nodes:
                  default: 3
                  description: Copies of the data; with shards, of each shard.
                  type: integer
                  minimum: 1
                  maximum: 9
                observers:
                  description: More copies, for reads. They never lead, and no commit waits for them.
                  type: integer
                  minimum: 0
                  maximum: 9
                delayedObservers:
                  description: More copies, to get data back after a mistake. They get no reads.
                  type: object
                  properties:
                    count:
                      default: 1
                      type: integer
                      minimum: 0
                      maximum: 9
                    delaySeconds:
                      type: integer
                      minimum: 1
                      maximum: 2073600
                      description: They replay each commit so long after it was made.
                  required:
                    - delaySeconds
                leader:
                  description: Which nodes should lead. A failover never waits for them.
                  type: object
                  properties:
                    zone:
                      description: Its nodes come first.
                      type: string
                      minLength: 1
                      maxLength: 63
                    priorities:
                      description: "Then the highest one, by zone or by node, like {b: 10, n4: 5}. Default: 0."
                      type: object
                      additionalProperties:
                        type: integer
                        minimum: -1000000
                        maximum: 1000000
                    returnAfterSeconds:
                      description: "A preferred node that has been sound for so long gets the leadership. 0: never. Default: 60."
                      type: integer
                      minimum: 0
                      maximum: 86400
                shards:
                  description: Can be set later, but never removed.
                  type: integer
                  minimum: 2
                  maximum: 64
                zones:
                  description: "Values of topology.kubernetes.io/zone. Default: those of the machines at the start."
                  minItems: 1
                  maxItems: 9
                  type: array
                  items:
                    type: string
                    maxLength: 63
                    pattern: ^[A-Za-z0-9][A-Za-z0-9_.-]*$
                  x-kubernetes-list-type: set
                regions:
                  description: "For a Kubernetes that spans regions: the zones of each, instead of zones."
                  type: object
                  additionalProperties:
                    minItems: 1
                    maxItems: 9
                    type: array
                    items:
                      type: string
                      maxLength: 63
                      pattern: ^[A-Za-z0-9][A-Za-z0-9_.-]*$
                policy:
                  default: majority
                  description: "The durability policy: majority, two-zones, cross-zone, any-n:n=2, standby-region:primary=eu."
                  type: string
                  pattern: ^[a-z-]+(:[a-zA-Z0-9=,-]+)?$
                storage:
                  type: object
                  properties:
                    size:
                      type: string
                      maxLength: 12
                      pattern: ^[1-9][0-9]*[MGT]i$
                      description: Of each node's volume, like 10Gi. Volumes never shrink.
                    maxSize:
                      description: Volumes that are 80 % full grow by half, up to this size.
                      type: string
                      maxLength: 12
                      pattern: ^[1-9][0-9]*[MGT]i$
                    className:
                      description: If it changes, each node is replaced by a new copy.
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                  required:
                    - size
                  x-kubernetes-validations:
                    - rule: "!has(self.maxSize) || !quantity(self.maxSize).isLessThan(quantity(self.size))"
                      message: maxSize must be at least size
                backup:
                  type: object
                  properties:
                    url:
                      type: string
                      pattern: ^(s3|gs|azure):\/\/[a-z0-9][a-z0-9._-]*([/?]\S*)?$
                      description: s3://bucket/path?region=eu-west-1, gs://bucket/path or azure://account/container/path
                    secret:
                      description: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, gcs.json, or AZURE_STORAGE_KEY; if needed AWS_REGION, AWS_ENDPOINT_URL, ca.crt. Default: the pod's identity."
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    second:
                      description: Another bucket, which gets all WAL and backups of its own.
                      type: object
                      properties:
                        url:
                          type: string
                          pattern: ^(s3|gs|azure):\/\/[a-z0-9][a-z0-9._-]*([/?]\S*)?$
                          description: s3://bucket/path?region=eu-west-1, gs://bucket/path or azure://account/container/path
                        secret:
                          description: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, gcs.json, or AZURE_STORAGE_KEY; if needed AWS_REGION, AWS_ENDPOINT_URL, ca.crt. Default: the pod's identity."
                          type: string
                          maxLength: 253
                          pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        retention:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                        - url
                    claim:
                      description: "Instead of a bucket: a ReadWriteMany volume."
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    restoreTestSize:
                      description: Each node gets a second volume of this size for restore tests.
                      type: string
                      maxLength: 12
                      pattern: ^[1-9][0-9]*[MGT]i$
                    settings:
                      description: schedule, retention, archive …, as in docs/backup.md.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: has(self.url) != has(self.claim)
                      message: name either url or claim
                noBackup:
                  description: A cluster without backup must set this to true.
                  type: boolean
                postgres:
                  default: {}
                  type: object
                  properties:
                    major:
                      description: A higher one STOPS the cluster for pg_upgrade.
                      type: integer
                      minimum: 17
                      maximum: 18
                      x-kubernetes-validations:
                        - rule: self >= oldSelf
                          message: "can't be lowered: restore a backup"
                    locale:
                      type: string
                      maxLength: 100
                      pattern: ^(C|POSIX|icu:[A-Za-z]{2,3}(-[A-Za-z0-9]{1,8})*|[A-Za-z][A-Za-z0-9_]*\.(UTF|utf)-?8(@[a-z]+)?)$
                      description: Like en_US.UTF-8 or icu:de-DE. Only at first.
                    settings:
                      default: {}
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    extensions:
                      description: Extensions that the image has, like pgvector or pg_cron. A change may restart each node.
                      maxItems: 50
                      type: array
                      items:
                        type: string
                        maxLength: 63
                        pattern: ^[a-z0-9][a-z0-9_-]{0,62}$
                      x-kubernetes-list-type: set
                  x-kubernetes-validations:
                    - rule: has(self.locale) == has(oldSelf.locale) && (!has(self.locale) || self.locale == oldSelf.locale)
                      message: "the locale is only set at first: import into a new database"
                roles:
                  default: []
                  maxItems: 200
                  type: array
                  items:
                    type: object
                    properties:
                      name:
                        type: string
                        maxLength: 63
                        pattern: ^[a-z]([a-z0-9_]*[a-z0-9])?$
                        x-kubernetes-validations:
                          - rule: "!self.matches('^(app$|postgres$|quorate_|pg_)')"
                            message: the cluster uses this name itself
                      login:
                        description: "False: the role is a group, or is locked out. Default: true."
                        type: boolean
                      superuser:
                        type: boolean
                      createdb:
                        type: boolean
                      createrole:
                        type: boolean
                      replication:
                        type: boolean
                      bypassrls:
                        type: boolean
                      inherit:
                        type: boolean
                      connectionLimit:
                        type: integer
                        minimum: -1
                        maximum: 1000000
                      memberOf:
                        description: All roles of which it is a member. Others are revoked.
                        type: array
                        items:
                          type: string
                          minLength: 1
                          maxLength: 63
                      passwordSecret:
                        description: "With the key password. Default: a random password."
                        type: string
                        maxLength: 253
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    required:
                      - name
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys:
                    - name
                databases:
                  default: []
                  maxItems: 200
                  type: array
                  items:
                    type: object
                    properties:
                      name:
                        type: string
                        maxLength: 63
                        pattern: ^[a-z]([a-z0-9_]*[a-z0-9])?$
                      owner:
                        default: app
                        type: string
                        maxLength: 63
                        pattern: ^[a-z]([a-z0-9_]*[a-z0-9])?$
                      locale:
                        type: string
                        maxLength: 100
                        pattern: ^(C|POSIX|icu:[A-Za-z]{2,3}(-[A-Za-z0-9]{1,8})*|[A-Za-z][A-Za-z0-9_]*\.(UTF|utf)-?8(@[a-z]+)?)$
                        description: Like en_US.UTF-8 or icu:de-DE. Only at first.
                    required:
                      - name
                    x-kubernetes-validations:
                      - rule: self.owner == oldSelf.owner
                        message: "the owner is only set at first: use ALTER DATABASE"
                      - rule: has(self.locale) == has(oldSelf.locale) && (!has(self.locale) || self.locale == oldSelf.locale)
                        message: "the locale is only set at first: import into a new database"
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys:
                    - name
                gateways:
                  default: {}
                  type: object
                  properties:
                    replicas:
                      default: 2
                      type: integer
                      minimum: 1
                      maximum: 1000
                    maxReplicas:
                      description: Scale up to this, by the use of processors.
                      type: integer
                      minimum: 1
                      maximum: 1000
                    cpuPercent:
                      default: 200
                      description: The autoscaler's aim, in percent of a gateway's request for cpu (250m by default).
                      type: integer
                      minimum: 1
                      maximum: 1000
                    lingerSeconds:
                      default: 30
                      description: A gateway that must stop gets no new clients, and serves its present ones for so long.
                      type: integer
                      minimum: 0
                      maximum: 86400
                    serviceType:
                      default: ClusterIP
                      type: string
                      enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                    serviceAnnotations:
                      type: object
                      additionalProperties:
                        type: string
                    settings:
                      description: pool, limits, access …, as in docs/settings.md.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    pods:
                      type: object
                      properties:
                        resources:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        nodeSelector:
                          type: object
                          additionalProperties:
                            type: string
                        tolerations:
                          type: array
                          items:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                        priorityClassName:
                          type: string
                          maxLength: 253
                          pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        serviceAccountName:
                          description: For an identity in the cloud. Its token for the API server isn't mounted.
                          type: string
                          maxLength: 253
                          pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        env:
                          description: "More variables, as in a container: name, and value or valueFrom."
                          maxItems: 100
                          type: array
                          items:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                        annotations:
                          type: object
                          additionalProperties:
                            type: string
                        labels:
                          type: object
                          additionalProperties:
                            type: string
                  x-kubernetes-validations:
                    - rule: "!has(self.maxReplicas) || self.maxReplicas >= self.replicas"
                      message: maxReplicas must be at least replicas
                rest:
                  description: The gateways also serve a database over HTTP, on port 3000.
                  type: object
                  properties:
                    roles:
                      default: []
                      description: Roles that tokens may name. Missing ones are made.
                      maxItems: 200
                      type: array
                      items:
                        type: string
                        maxLength: 63
                        pattern: ^[a-z]([a-z0-9_]*[a-z0-9])?$
                    jwtSecret:
                      description: "With the key jwtSecret: a secret, public keys, or their URL. Default: a random secret."
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    settings:
                      description: database, schemas, anonRole …, as in docs/rest.md.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                logins:
                  description: Roles that log in by LDAP, OAuth or certificate.
                  type: object
                  properties:
                    ldap:
                      description: urls, and userDn or searchBase …, as in docs/security.md.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    oauth:
                      description: issuer, audience …
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    skipTrial:
                      description: Use ldap and oauth without trying them first.
                      type: boolean
                    certificate:
                      description: "ca: the authorities of clients, as PEM."
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    roles:
                      default: []
                      description: Missing ones are made.
                      maxItems: 200
                      type: array
                      items:
                        type: object
                        properties:
                          name:
                            type: string
                            minLength: 1
                            maxLength: 63
                            x-kubernetes-validations:
                              - rule: "!self.matches('^(app$|postgres$|quorate_|pg_)')"
                                message: the cluster uses this name itself
                          method:
                            type: string
                            enum:
                              - certificate
                              - ldap
                              - oauth
                              - token
                        required:
                          - name
                          - method
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys:
                        - name
                    hba:
                      description: More lines for pg_hba.conf.
                      type: string
                      maxLength: 65536
                    ident:
                      description: Lines for pg_ident.conf.
                      type: string
                      maxLength: 65536
                    ldapPasswordSecret:
                      description: With the key password, for ldap.bindDn.
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                tls:
                  default: {}
                  type: object
                  properties:
                    required:
                      default: true
                      description: Gateways refuse clients without TLS.
                      type: boolean
                    names:
                      description: "More names for the gateways' certificate. With issuerRef: all its names, so include NAME.NAMESPACE.svc."
                      maxItems: 50
                      type: array
                      items:
                        type: string
                        maxLength: 253
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    secret:
                      description: "Your own certificate for clients: tls.crt and tls.key."
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    issuerRef:
                      description: Get the certificate for clients from this issuer of cert-manager.
                      type: object
                      properties:
                        name:
                          type: string
                          maxLength: 253
                          pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                        kind:
                          type: string
                        group:
                          type: string
                      required:
                        - name
                  x-kubernetes-validations:
                    - rule: "!(has(self.secret) && has(self.issuerRef))"
                      message: name either secret or issuerRef
                image:
                  description: "Default: the operator's."
                  type: string
                  minLength: 1
                imagePullSecrets:
                  type: array
                  items:
                    type: object
                    properties:
                      name:
                        type: string
                        maxLength: 253
                        pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    required:
                      - name
                pods:
                  description: Of the nodes.
                  type: object
                  properties:
                    resources:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    nodeSelector:
                      type: object
                      additionalProperties:
                        type: string
                    tolerations:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    priorityClassName:
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    serviceAccountName:
                      description: For an identity in the cloud. Its token for the API server isn't mounted.
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    env:
                      description: "More variables, as in a container: name, and value or valueFrom."
                      maxItems: 100
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    annotations:
                      type: object
                      additionalProperties:
                        type: string
                    labels:
                      type: object
                      additionalProperties:
                        type: string
                shareMachines:
                  default: false
                  description: "For trials: nodes may run on the same machine."
                  type: boolean
                replaceAfterSeconds:
                  default: 600
                  description: A node whose machine or volume is away for so long is replaced by a new copy.
                  type: integer
                  minimum: 10
                  maximum: 31536000
                suspendAfterSeconds:
                  description: PostgreSQL stops on all nodes after so long without use, until a client connects. The pods stay.
                  type: integer
                  minimum: 1
                  maximum: 31536000
                restore:
                  description: Begin with another cluster's data.
                  type: object
                  properties:
                    secret:
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                      description: The other cluster's secret NAME-backup.
                    claim:
                      description: Its backup.claim, if it had one.
                      type: string
                      maxLength: 253
                      pattern: ^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$
                    repository:
                      description: "Which one is read. Default: first."
                      type: string
                      enum:
                        - first
                        - second
                    toTime:
                      description: "Like 2026-11-21T13:05:31Z. Default: all of the archive."
                      type: string
                      maxLength: 64
                    toName:
                      description: A restore point.
                      type: string
                      maxLength: 64
                    home:
                      description: "With shards, if the other cluster began without them: the name of its first shard."
                      type: string
                      maxLength: 40
                      pattern: ^[a-z]([a-z0-9-]*[a-z0-9])?$
                    backupSets:
                      description: "With shards: the backup of each shard of the point toName. Default: as home's repository lists them."
                      type: object
                      additionalProperties:
                        type: string
                        maxLength: 64
                  required:
                    - secret
                acceptLoss:
                  description: The operator may restart or change a leader although that empties unlogged tables.
                  type: boolean
                paused:
                  default: false
                  description: The operator changes nothing, and starts no pod.
                  type: boolean
              required:
                - storage
              x-kubernetes-validations:
                - rule: has(self.shards) || !has(oldSelf.shards)
                  message: "shards can't be switched off: import into a new cluster"
            status:
              type: object
              x-kubernetes-preserve-unknown-fields: true
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z][a-z0-9-]{0,39}$') && !self.metadata.name.matches('-(s[0-9]+)?n[0-9]+$')
              message: the name must begin with a letter, have at most 40 characters and no dot, and not end like a node's (-n1)
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: backups.quorate.dev
spec:
  group: quorate.dev
  scope: Namespaced
  names:
    kind: Backup
    singular: backup
    plural: backups
    shortNames:
      - qbackup
    categories:
      - quorate
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Cluster
          jsonPath: .spec.cluster
          type: string
        - name: Phase
          jsonPath: .status.phase
          type: string
        - name: Age
          jsonPath: .metadata.creationTimestamp
          type: date
        - name: Status
          jsonPath: .status.message
          type: string
      schema:
        openAPIV3Schema:
          type: object
          required:
            - spec
          properties:
            spec:
              type: object
              properties:
                cluster:
                  type: string
                  maxLength: 40
                  pattern: ^[a-z]([a-z0-9-]*[a-z0-9])?$
                type:
                  default: full
                  type: string
                  enum:
                    - full
                    - diff
                    - incr
              required:
                - cluster
              x-kubernetes-validations:
                - rule: self == oldSelf
                  message: "can't be changed: make a new one"
            status:
              type: object
              x-kubernetes-preserve-unknown-fields: true
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: restores.quorate.dev
spec:
  group: quorate.dev
  scope: Namespaced
  names:
    kind: Restore
    singular: restore
    plural: restores
    shortNames:
      - qrestore
    categories:
      - quorate
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Cluster
          jsonPath: .spec.cluster
          type: string
        - name: Into
          jsonPath: .spec.into
          type: string
        - name: Phase
          jsonPath: .status.phase
          type: string
        - name: Age
          jsonPath: .metadata.creationTimestamp
          type: date
        - name: Status
          jsonPath: .status.message
          type: string
      schema:
        openAPIV3Schema:
          type: object
          required:
            - spec
          properties:
            spec:
              type: object
              properties:
                cluster:
                  type: string
                  maxLength: 40
                  pattern: ^[a-z]([a-z0-9-]*[a-z0-9])?$
                  description: Whose backups are read. It isn't changed.
                into:
                  type: string
                  maxLength: 40
                  pattern: ^[a-z]([a-z0-9-]*[a-z0-9])?$
                  description: The name of the new cluster.
                nodes:
                  description: "Default: as many as the old one has."
                  type: integer
                  minimum: 1
                  maximum: 9
                repository:
                  description: "Which one is read. Default: first."
                  type: string
                  enum:
                    - first
                    - second
                toTime:
                  description: "Like 2026-11-21T13:05:31Z. Default: all of the archive."
                  type: string
                  maxLength: 64
                toName:
                  description: A restore point.
                  type: string
                  maxLength: 64
              required:
                - cluster
                - into
              x-kubernetes-validations:
                - rule: self == oldSelf
                  message: "can't be changed: make a new one"
            status:
              type: object
              x-kubernetes-preserve-unknown-fields: true
