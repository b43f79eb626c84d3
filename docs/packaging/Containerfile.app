# Python with Banyan's package, as a base for applications:
#   podman build -f docs/packaging/Containerfile.app -t banyan-app .
FROM docker.io/library/python:3.15-slim
COPY node/python /tmp/package
RUN pip install --no-cache-dir /tmp/package && rm -r /tmp/package
ENV PYTHONUNBUFFERED=1
USER 10002
