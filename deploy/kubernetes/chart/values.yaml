# The image of Dockerfile.postgres, in your registry. The operator runs it, and so do clusters that name no other.
image: ""
# Of the operator's pod. A cluster has its own spec.imagePullSecrets.
imagePullSecrets: []
resources:
  requests:
    cpu: 50m
    memory: 256Mi
nodeSelector: {}
tolerations: []
priorityClassName: ""
