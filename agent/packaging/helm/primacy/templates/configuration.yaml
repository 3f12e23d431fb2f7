# The agents keep the cluster's state in another ConfigMap, RELEASE-primacy, which Helm neither changes nor deletes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-settings
  labels: {{- include "primacy.labels" . | nindent 4 }}
data:
  primacy.yml: | {{- include "primacy.configuration" . | nindent 4 }}
