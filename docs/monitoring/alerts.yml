# Alert rules for Prometheus. Adjust the thresholds to your service. `docs/production/runbook.md` says what to do.
groups:
  - name: outbox
    rules:
      # A person must act: see `outbox check`
      - { alert: OutboxHasProblems, expr: "max by (code) (outbox_problems) > 0" }
      - { alert: OperationsFail, for: 10m, expr: "sum by (operation) (rate(outbox_operation_failures_total[5m])) > 0" }
      # The backlog grows
      - { alert: OutboxIsLate, for: 2m, expr: "max by (target) (outbox_oldest_pending_age_seconds) > 60" }
      - { alert: OutboxHasNoRelay, for: 1m, expr: "max by (target) (outbox_relay_leader) < 1 or absent(outbox_relay_leader)" }
      # Dead letters
      - { alert: OutboxHasDeadEvents, expr: "max by (target) (outbox_held_events{reason='dead'}) > 0" }
      - { alert: DeadLettersWait, expr: "max(outbox_dead_letters) > 0" }
      # A consumer makes no progress
      - { alert: ConsumerIsPaused, for: 2m, expr: "max by (consumer) (outbox_consumer_paused) > 0" }
      - alert: ConsumerIsBehind
        for: 10m
        expr: max by (consumer) (outbox_consumer_pending) > 1000 and max by (consumer) (deriv(outbox_consumer_pending[10m])) > 0
      - alert: HandlersFail
        for: 10m
        expr: |
          sum by (consumer, type) (rate(outbox_deliveries_total{result=~"retry|unavailable"}[10m]))
            > 0.1 * sum by (consumer, type) (rate(outbox_deliveries_total[10m]))
