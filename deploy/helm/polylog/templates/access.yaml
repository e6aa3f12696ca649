# SPDX-License-Identifier: Apache-2.0
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "polylog.name" . }}
  labels: {{- include "polylog.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
automountServiceAccountToken: false
{{- if not .Values.admin.passwordSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "polylog.passwordSecret" .) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "polylog.passwordSecret" . }}
  labels: {{- include "polylog.labels" . | nindent 4 }}
  annotations:
    # The bucket keeps the administrator after an uninstall, so the password must stay too.
    helm.sh/resource-policy: keep
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $existing | quote }}
{{- end }}
