# Alert rules for Prometheus. The job label is `banyan`; see docs/reference/watching.md.
groups:
  - name: banyan
    rules:
      - alert: BanyanDown
        expr: up{job="banyan"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The node or its machine is down, or its --metrics port is not reachable. Others have repaired around it."
      - alert: BanyanAlone
        expr: sum by (instance) (banyan_peers{state="alive"}) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no live peer"
          description: "Is the network up, does multicast pass, is there a --bootstrap address? `banyan doctor` tells."
      - alert: BanyanTrackDetached
        expr: min by (instance, track) (banyan_track_attached) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} gets nothing of {{ $labels.track }}"
          description: "It has found no parent for 30 s: are there free slots, is the origin there? `banyan tree` shows."
      - alert: BanyanObjectsMissing
        expr: increase(banyan_missing_objects_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} missed objects"
          description: "No ring in reach held them any more: a repair took too long, or the node is too slow. Its log names the track."
      - alert: BanyanTrackHeldUp
        expr: banyan_track_holdups > 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "A member holds up {{ $labels.track }}, which {{ $labels.instance }} publishes"
          description: "The publisher and all other subscribers wait. `banyan tree` names the member, and so does the publisher's log."
      - alert: BanyanRepairsSlow
        expr: histogram_quantile(0.95, sum by (le) (increase(banyan_repair_gap_seconds_bucket[15m]))) > 1
        labels: { severity: warning }
        annotations:
          summary: "Repairs take more than a second"
          description: "Objects stand still for too long after a relay is lost; look at load and at losses on the network."
      - alert: BanyanRepairsMany
        expr: sum(rate(banyan_repairs_total[10m])) * 60 > 6
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than six repairs a minute"
          description: "Some machine or switch comes and goes: see which peers `banyan events` calls lost."
      - alert: BanyanSlotsUsedUp
        expr: sum(banyan_slots_used) / sum(banyan_slots_offered) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Nine of ten slots are taken"
          description: "Newcomers soon find no parent: raise --capacity where there is upload to spare."
      - alert: BanyanLoopSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(banyan_loop_turn_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The main loop of {{ $labels.instance }} is slow"
          description: "Turns take more than 0.25 s: the machine is overloaded. Peers will suspect the node of being gone."
      - alert: BanyanFilesRunOut
        expr: process_open_fds{job="banyan"} / process_max_fds{job="banyan"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used 80 % of its open files"
          description: "Raise LimitNOFILE of the service."
