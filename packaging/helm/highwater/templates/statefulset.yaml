apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "highwater.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  # No pod becomes ready alone. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "highwater.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "highwater.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      # Their HIGHWATER_* variables could be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "highwater.labels" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "highwater.labels" . | nindent 14 }}
      containers:
        - name: highwater
          image: {{ required "set image to one built from packaging/Containerfile" .Values.image | quote }}
          args:
            - serve
            - --config=/run/highwater/config/highwater.toml
            # A subdirectory, because the server cannot make the volume's root private.
            - --data=/var/lib/highwater/data
            - --peers={{ include "highwater.peers" . }}
            - --peer-address=$(POD_NAME).{{ include "highwater.domain" . }}
            - --cluster-secret-file=/run/highwater/secrets/cluster-secret
            - --admin-key-file=/run/highwater/secrets/admin-key
            {{- with .Values.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # For commands in `kubectl exec`.
            - {name: HIGHWATER_TOKEN_FILE, value: /run/highwater/secrets/admin-key}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: https, containerPort: 8443}
            - {name: admin, containerPort: 14437}
            - {name: peer, containerPort: 4439}
          # /healthz also responds during recovery and while the node waits for its cluster.
          livenessProbe:
            httpGet: {path: /healthz, port: admin, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: HTTPS}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Lets the Service stop sending connections first.
            preStop:
              exec: {command: [sleep, "5"]}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/highwater}
            - {name: config, mountPath: /run/highwater/config, readOnly: true}
            - {name: secrets, mountPath: /run/highwater/secrets, readOnly: true}
            - {name: tls, mountPath: /run/highwater/tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name }}
        - name: secrets
          secret: {secretName: {{ .Values.secret | quote }}, defaultMode: 0440}
        - name: tls
          secret: {secretName: {{ .Values.tlsSecret | quote }}, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
