services:
  web:
    image: busybox
    command: >-
      sh -c 'cat /page /run/secrets/token >/tmp/index.html; echo serving; exec httpd -f -p 80 -h /tmp'
    hostname: "web-{{.Task.Slot}}"
    ports: ["8098:80"]
    networks: [front, back]
    secrets: [token]
    configs:
      - source: page
        target: /page
    environment:
      RELEASE: one
    healthcheck:
      test: ["CMD", "wget", "-qO/dev/null", "http://localhost/"]
      interval: 1s
      timeout: 2s
      retries: 3
      start_period: 10s
      start_interval: 500ms
    stop_signal: KILL
    deploy:
      mode: replicated
      replicas: 4
      endpoint_mode: vip
      labels:
        com.example.team: shop
      placement:
        constraints: ["node.platform.os == linux"]
        preferences:
          - spread: node.labels.zone
        max_replicas_per_node: 2
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 50}
        reservations: {cpus: "0.05", memory: 16M}
      restart_policy: {condition: any, delay: 1s, max_attempts: 5, window: 30s}
      update_config:
        parallelism: 1
        delay: 500ms
        failure_action: rollback
        monitor: 1s
        max_failure_ratio: 0.3
        order: start-first
      rollback_config:
        parallelism: 2
        delay: 0s
        failure_action: pause
        monitor: 1s
        max_failure_ratio: 0
        order: stop-first

  db:
    image: busybox
    command: >-
      sh -c 'test -e /data/born || hostname >/data/born; exec httpd -f -p 80 -h /data'
    stop_signal: KILL
    networks: [back]
    volumes: ["data:/data"]
    secrets:
      - source: token
        target: password
        uid: "103"
        mode: 0400
    deploy:
      endpoint_mode: dnsrr
      placement:
        constraints: ["node.labels.disk == ssd"]
      update_config: {monitor: 500ms}

  agent:
    image: busybox
    command: sh -c 'echo "$$NODE" >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
    stop_signal: KILL
    environment:
      NODE: "{{.Node.Hostname}}"
    ports:
      - {target: 80, published: 9100, mode: host}
    deploy:
      mode: global
      update_config: {monitor: 500ms}

  migrate:
    image: busybox
    command: sh -c 'until wget -qO- http://db/born; do sleep 0.2; done'
    networks: [back]
    deploy:
      mode: replicated-job
      replicas: 2
      restart_policy: {condition: on-failure}

networks:
  front:
  back:
    attachable: true

volumes:
  data:

secrets:
  token:
    file: ./token

configs:
  page:
    file: ./page
    template_driver: golang
