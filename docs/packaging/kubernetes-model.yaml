# A pod that starts only when its machine has the current revision of a model; see kubernetes.yaml. Send the model with:
#   banyan send hub/models--org--name --into hub --copy-unsafe-links --standing
apiVersion: v1
kind: Pod
metadata:
  name: banyan-model
spec:
  securityContext:
    runAsNonRoot: true
    runAsUser: 10002
    seccompProfile:
      type: RuntimeDefault
  initContainers:
    - name: wait-for-model
      image: localhost/banyan
      imagePullPolicy: IfNotPresent
      args: ["wait", "transfer=hub/models--org--name", "--timeout", "1h"]
      env:
        - name: BANYAN_SOCKET
          value: /run/banyan/banyan.sock
      # The node's own user, for its socket. Only this container has access to that.
      securityContext:
        runAsUser: 10001
        allowPrivilegeEscalation: false
      volumeMounts:
        - name: socket
          mountPath: /run/banyan
  containers:
    - name: serve
      # Your program, which loads the model by its usual name.
      image: localhost/serve-model
      env:
        - name: HF_HUB_CACHE
          value: /srv/library/hub
        - name: HF_HUB_OFFLINE
          value: "1"
      securityContext:
        allowPrivilegeEscalation: false
      volumeMounts:
        - name: library
          mountPath: /srv/library
          readOnly: true
  volumes:
    - name: socket
      hostPath: { path: /run/banyan, type: Directory }
    - name: library
      hostPath: { path: /srv/library, type: Directory }
