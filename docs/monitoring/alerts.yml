# Alert rules for Prometheus. The job label is `banyan`; see docs/reference/problems.md.
#
# Each node judges itself, and waits out routine restarts before it lists a problem. So these rules add no thresholds.
# Nodes that a partition cuts off from half of their peers fire BanyanHarm, or BanyanDown if Prometheus cannot reach them either.
groups:
  - name: banyan
    rules:
      - alert: BanyanHarm
        expr: banyan_problem{severity="harm"}
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.kind }} {{ $labels.subject }}"
          description: "Something is missing, or does not run. `banyan status` on that machine says what, and what to do."
      # A node that does not answer can list nothing. Leave laptops out of the job.
      - alert: BanyanDown
        expr: up{job="banyan"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The node or its machine is down, or its --metrics port is not reachable. Others have repaired around it."
