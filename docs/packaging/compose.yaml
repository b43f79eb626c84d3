# A node, and an application that uses it through its socket:
#   BANYAN_KEY=$(cat mesh.key) docker compose -f docs/packaging/compose.yaml up --build
# Instead of the key, BANYAN_JOIN can hold an invitation. With neither, the node starts a private mesh of its own.
# The application runs as another user. As a member of group 10100 it may use tracks, topics and questions, and no more.
services:
  banyan:
    build:
      context: ../..
      dockerfile: docs/packaging/Containerfile
    # Multicast finds the other nodes of the LAN only from the host's network.
    network_mode: host
    environment:
      BANYAN_KEY: ${BANYAN_KEY:-}
      BANYAN_JOIN: ${BANYAN_JOIN:-}
      BANYAN_SOCKET: /run/banyan/default.sock
      BANYAN_SOCKET_GROUP: "10100"
    group_add: ["10100"]
    volumes:
      - state:/var/lib/banyan
      - socket:/run/banyan
    healthcheck:
      test: [CMD, banyan, wait, ready, --timeout, 1s]
    stop_grace_period: 30s
    restart: unless-stopped

  app:
    build:
      context: ../..
      dockerfile: docs/packaging/Containerfile.app
    command:
      - python
      - -c
      - |
        import banyan
        node = banyan.Node()
        node.put("apps/compose", "running", retain=True)
        for message in node.listen("apps/#", on_gap=print):
            print(message.topic, message.text)
    group_add: ["10100"]
    volumes:
      - socket:/run/banyan:ro
    # The volume takes its owner from the first container that mounts it.
    depends_on: [banyan]
    restart: unless-stopped

volumes:
  state:
  socket:
