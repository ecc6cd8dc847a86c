# Runs a workflow with act: more jobs than fit at once, each with a service container and an action that is built.
set -euo pipefail

printf 'FROM busybox\nRUN echo served >/index.html\nCMD ["httpd", "-f", "-h", "/"]\nSTOPSIGNAL KILL\n' | docker build -q -t site -
mkdir -p project/.github/{workflows,actions/greet}
cd project
echo checked-out >file
cat >.github/actions/greet/action.yml <<'END'
runs: {using: docker, image: Dockerfile}
END
cat >.github/actions/greet/Dockerfile <<'END'
FROM busybox
RUN echo built >/built
ENTRYPOINT ["sh", "-c", "cat /built file >from-action"]
END
cat >.github/workflows/ci.yml <<'END'
on: push
defaults:
  run: {shell: sh}
jobs:
  in-container:
    runs-on: linux
    container: busybox
    strategy:
      matrix: {number: [1, 2, 3, 4]}
    services:
      site: {image: site}
    steps:
      - uses: actions/checkout@v4
      - run: timeout 30 sh -c 'until wget -qO- site | grep served; do sleep 1; done'
      - uses: ./.github/actions/greet
      - run: grep built from-action && grep checked-out from-action && sleep 5
  on-host:
    runs-on: linux
    strategy:
      matrix: {port: [8081, 8082, 8083]}
    services:
      site: {image: site, ports: ["${{ matrix.port }}:80"]}
    steps:
      - run: timeout 30 sh -c 'until wget -qO- 127.0.0.1:${{ matrix.port }} | grep served; do sleep 1; done'
END
git init -q
git add .
git -c user.name=ci -c user.email=ci@example.org commit -qm 'Add a workflow'

"$FLOTILLA" settings create-wait=10m >/dev/null
docker volume create --label com.flotilla.volume=per-node act-toolcache
start=$(date +%s)
ACT_DISABLE_VERSION_CHECK=1 "$RUNNER" --platform linux=busybox --pull=false --action-offline-mode --no-cache-server \
    --container-daemon-socket - --container-options --memory=300m | tee ../log
[[ $(grep -c 'Job succeeded' ../log) == 7 ]]

nodes=$(docker events --since "$start" --until=-1s -f event=create -f type=container -f image=busybox \
    --format '{{index .Actor.Attributes "node.name"}}' | sort -u | wc -l)
((nodes > 1))
[[ -z $(docker ps -aq) && -z $(docker network ls -q -f type=custom) ]]
