# Runs five builds on Buildbot's latent Docker workers, of which three fit at once.
set -euo pipefail

# No registry is available, so the worker's image has this machine's Python.
python=$(realpath /usr/bin/python3)
libraries=/usr/lib/$(basename "$python")
packages=/usr/lib/python3/dist-packages
mkdir -p image/root
{
    echo /usr/bin/python3 "$python" "$libraries" /usr/bin/buildbot-worker
    ls -d "$packages"/{buildbot_worker,twisted,zope,attr,automat,constantly,hyperlink,incremental}*
    ls -d "$packages"/{idna,six,future,autobahn,txaio,msgpack,pkg_resources,cryptography,_cffi_backend}*
    ldd "$python" "$libraries"/lib-dynload/*.so "$packages"/_cffi_backend*.so | grep -o ' /[^ ]*\|	/lib64[^ ]*' | sort -u
} | xargs tar -ch --exclude=test --exclude='config-*' --ignore-failed-read 2>/dev/null | tar -x -C image/root
cat >image/Dockerfile <<'END'
FROM busybox
COPY root /
STOPSIGNAL KILL
CMD buildbot-worker create-worker /worker "$BUILDMASTER:$BUILDMASTER_PORT" "$WORKERNAME" "$WORKERPASS" && \
    exec buildbot-worker start --nodaemon /worker
END
docker build -q -t worker image
docker run --rm worker python3 -c 'import buildbot_worker.bot'

"$RUNNER" create-master -q master
cat >master/master.cfg <<END
from buildbot.plugins import schedulers, steps, util, worker

names = [f"worker{number}" for number in range(5)]
factory = util.BuildFactory([steps.ShellCommand(command="hostname && sleep 8")])
BuildmasterConfig = {
    "workers": [
        worker.DockerLatentWorker(
            name, None, docker_host="$DOCKER_HOST", image="worker", masterFQDN="$GATEWAY", build_wait_timeout=0,
            hostconfig={"mem_limit": "300m"},
        )
        for name in names
    ],
    "builders": [util.BuilderConfig(name=name, workernames=[name], factory=factory) for name in names],
    "schedulers": [schedulers.Periodic(name="once", builderNames=names, periodicBuildTimer=86400)],
    "protocols": {"pb": {"port": "tcp:9989:interface=$GATEWAY"}},
    "buildbotNetUsageData": None,
}
END
"$FLOTILLA" settings create-wait=50s >/dev/null
"$RUNNER" start --nodaemon master >log 2>&1 &
master=$!
trap 'kill -KILL $master; tail -n 40 master/twistd.log >&2' EXIT

# results: prints the result of each finished build. Success is 0.
results() {
    python3 -c 'import sqlite3; print(*(row[0] for row in sqlite3.connect("master/state.sqlite").execute("select results from builds where complete_at")))'
}

deadline=$((SECONDS + 240))
until [[ $(results | wc -w) -ge 5 && -z $(docker ps -aq) ]]; do
    ((SECONDS < deadline))
    kill -0 $master
    docker ps --format '{{.Label "com.flotilla.node"}}' >>nodes
    sleep 1
done
[[ $(results) == '0 0 0 0 0' && $(sort -u nodes | wc -l) == 3 ]]
