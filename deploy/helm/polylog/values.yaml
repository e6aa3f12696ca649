# SPDX-License-Identifier: Apache-2.0

# The only required value, such as s3://my-bucket/polylog.
bucket: ""

store:
  # Empty = AWS S3.
  endpoint: ""
  region: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Empty = the role of the service account or the machine.
  credentialsSecret: ""

serviceAccount:
  annotations: {}

replicas: 3
# The first start fixes the number of shards. Plan two to four shards for each node that you expect.
shards: 6

# Build the image from deploy/Containerfile.
image:
  repository: polylog
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# The first start creates this administrator.
admin:
  user: admin
  # A Secret with the key `password`. Empty = the chart generates a password. Tools that render the chart without
  # access to the cluster need this Secret, because each rendering would generate another password.
  passwordSecret: ""

# Further settings by the names that `polylog settings` prints, such as `bucket.put_rate_max: "4"`.
settings:
  # The SQL worker shares the container's memory with the broker. Raise these sizes together with `resources`.
  sql.memory_bytes_max: 512MiB
  sql.child_memory_bytes_max: 384MiB

# The broker divides the memory limit among its buffers.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

clusterDomain: cluster.local
podAnnotations: {}
nodeSelector: {}
tolerations: []
# For a settings file, certificates or a master key.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
