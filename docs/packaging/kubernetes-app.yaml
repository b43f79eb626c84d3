# An application that uses the node of its machine; see kubernetes.yaml. `kubectl logs banyan-app` shows what it hears.
apiVersion: v1
kind: Pod
metadata:
  name: banyan-app
spec:
  securityContext:
    runAsNonRoot: true
    runAsUser: 10002
    fsGroup: 10002
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: app
      # The image that Containerfile.app builds.
      image: localhost/banyan-app
      imagePullPolicy: IfNotPresent
      command:
        - python
        - -c
        - |
          import socket, banyan
          node = banyan.Node()
          node.put(f"apps/{socket.gethostname()}", "running", retain=True)
          for message in node.listen("apps/#", on_gap=print):
              print(message.topic, message.text)
      env:
        - name: BANYAN_URL
          value: http://banyan-local:7070
        # The package takes the file's first token. Give a pod that may only read a secret of its own.
        - name: BANYAN_TOKEN_FILE
          value: /etc/banyan-tokens/tokens
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: tokens
          mountPath: /etc/banyan-tokens
          readOnly: true
  volumes:
    - name: tokens
      secret:
        secretName: banyan-tokens
        defaultMode: 0440
