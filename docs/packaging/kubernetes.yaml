# A node on every machine of the cluster. They find each other by the addresses behind a headless service: multicast does
# not pass between pods. First make the key that admits them, and the token by which other pods use them:
#   banyan key new mesh.key && kubectl create secret generic banyan --from-file=mesh.key
#   kubectl create secret generic banyan-tokens --from-literal=tokens="$(openssl rand -hex 32)"
# kubernetes-app.yaml is such a pod, and kubernetes-model.yaml is one that waits for a model.
# `kubectl exec ds/banyan -- banyan peers` shows who is there, and `banyan library` what they have.
apiVersion: v1
kind: Service
metadata:
  name: banyan
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: banyan
  ports:
    - name: tcp
      port: 4001
      protocol: TCP
    - name: quic
      port: 4001
      protocol: UDP
---
# Leads a pod to the node on its own machine, so that the token and the data stay there.
apiVersion: v1
kind: Service
metadata:
  name: banyan-local
spec:
  internalTrafficPolicy: Local
  selector:
    app: banyan
  ports:
    - name: http
      port: 7070
      targetPort: http
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: banyan
spec:
  selector:
    matchLabels:
      app: banyan
  template:
    metadata:
      labels:
        app: banyan
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # Kubernetes creates the machine's folders for root.
        - name: folders
          image: localhost/banyan
          imagePullPolicy: IfNotPresent
          command: ["chown", "10001:10001", "/srv/library", "/var/lib/banyan", "/run/banyan"]
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
              add: [CHOWN]
          volumeMounts:
            - name: library
              mountPath: /srv/library
            - name: state
              mountPath: /var/lib/banyan
            - name: socket
              mountPath: /run/banyan
      containers:
        - name: banyan
          # The image that the Containerfile builds, loaded on every machine; or its name in your registry.
          image: localhost/banyan
          imagePullPolicy: IfNotPresent
          env:
            - name: BANYAN_BOOTSTRAP
              value: banyan:4001
            - name: BANYAN_NO_MDNS
              value: "true"
            - name: BANYAN_KEY_FILE
              value: /etc/banyan/mesh.key
            - name: BANYAN_HTTP
              value: 0.0.0.0:7070
            # The node follows changes of the secret while it runs.
            - name: BANYAN_HTTP_TOKEN_FILE
              value: /etc/banyan-tokens/tokens
            - name: BANYAN_METRICS
              value: 0.0.0.0:9464
            - name: BANYAN_LIBRARY
              value: /srv/library
            # Every node that has the key may send files. List peer ids to allow only some.
            - name: BANYAN_LIBRARY_ACCEPT
              value: all
            - name: BANYAN_TAG
              value: role=gpu
            - name: BANYAN_SOCKET
              value: /run/banyan/banyan.sock
            - name: BANYAN_LABEL
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # Tracks and packages then enter each zone once. Kubernetes 1.35 and later copy this label from the machine to the
            # pod. Where it is missing, the value is empty and the pod's subnet stands for the site; to name zones there, run
            # one DaemonSet for each, with a nodeSelector on this label and the zone as a plain value.
            - name: BANYAN_SITE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          ports:
            - containerPort: 4001
              protocol: TCP
            - containerPort: 4001
              protocol: UDP
            - name: http
              containerPort: 7070
            - name: metrics
              containerPort: 9464
          lifecycle:
            preStop:
              exec:
                command: ["banyan", "leave"]
          startupProbe:
            exec:
              command: ["banyan", "wait", "ready", "--timeout", "1s"]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 30
          readinessProbe:
            exec:
              command: ["banyan", "status"]
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            exec:
              command: ["banyan", "status"]
            periodSeconds: 10
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: key
              mountPath: /etc/banyan
              readOnly: true
            - name: tokens
              mountPath: /etc/banyan-tokens
              readOnly: true
            - name: library
              mountPath: /srv/library
            - name: state
              mountPath: /var/lib/banyan
            - name: socket
              mountPath: /run/banyan
            - name: tmp
              mountPath: /tmp
      volumes:
        # Readable by root and by the group of the pod (fsGroup); a key that every user can read is refused.
        - name: key
          secret:
            secretName: banyan
            defaultMode: 0440
        - name: tokens
          secret:
            secretName: banyan-tokens
            defaultMode: 0440
        # Folders of the machine, so that the node's files and identity outlast its pod.
        - name: library
          hostPath: { path: /srv/library, type: DirectoryOrCreate }
        - name: state
          hostPath: { path: /var/lib/banyan, type: DirectoryOrCreate }
        - name: socket
          hostPath: { path: /run/banyan, type: DirectoryOrCreate }
        - name: tmp
          emptyDir: {}
