//! Autoscaling with three managers. Clients connect through all of them, and none may fail.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use integration::lab::Lab;
use integration::managers::Managers;
use integration::{http, images, wait};

use crate::services::SETTLE_TIMEOUT;
use crate::services::clients::{Clients, Pace, call};
use crate::services::web::{connect, stay};

/// Four clients per second, which is 0.8 of one replica's target.
const PACE: Pace = Pace {
    timeout: Duration::from_secs(35),
    pause: Duration::from_millis(250),
};
const SERVER: &str = "sh -c 'echo here >/tmp/index.html; exec httpd -f -p 80 -h /tmp'";
const FILE: &str = "services:
  web:
    image: busybox
    command: SERVER
    stop_signal: KILL
    ports: ['8097:80']
    deploy:
      replicas: 1
      resources: {reservations: {memory: 8M}}
      labels:
        com.flotilla.scale: 0-8
        com.flotilla.scale.requests: '5'
        com.flotilla.scale.calm: 10s
networks:
  default: {attachable: true}
";

struct Shop<'a> {
    managers: Managers<'a>,
    /// The service at each manager.
    addresses: Vec<String>,
}

pub(crate) fn follows_the_load(lab: &Lab) -> Result<()> {
    let shop = Shop::open(lab)?;
    shop.deploy(FILE)?;
    for address in &shop.addresses {
        answered(address)?;
    }
    shop.grows_and_shrinks()?;
    shop.keeps_the_reserve()?;
    let rounds = std::env::var("WAKES").map_or(Ok(1), |text| text.parse::<u32>())?;
    (0..rounds).try_for_each(|_| shop.wakes())
}

/// Idle connections are summed across managers, and count while they are open.
pub(crate) fn follows_connections(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let shop = Shop::open(lab)?;
    shop.serve("-l com.flotilla.scale=1-8 -l com.flotilla.scale.connections=4")?;
    let addresses = shop.bare_addresses();
    let open = addresses.iter().cycle().take(15).map(|it| connect(it));
    let open = open.collect::<Result<Vec<_>>>()?;
    shop.wait_for_scale("web", 4..=4)?;
    shop.explains("web", "3.8 replicas, at 4 connections each")?;
    drop(open);
    shop.wait_for_scale("web", 1..=1)
}

/// In HTTP mode requests count, however few connections carry them. The first one wakes the service, and none fails.
pub(crate) fn follows_requests(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let shop = Shop::open(lab)?;
    shop.serve(
        "-l com.flotilla.http=true -l com.flotilla.scale=0-8 -l com.flotilla.scale.requests=5.5",
    )?;
    // Idle connections do not keep a replica running.
    let addresses = shop.bare_addresses();
    let _idle = connect(&addresses[0])?;
    shop.wait_for_scale("web", 0..=0)?;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        // 20 requests a second on three connections.
        let staying = scope.spawn(|| stay(&addresses, Duration::from_millis(50), &is_over));
        let grown = shop
            .explains("web", "It is at 4: the peak of the last 10s needed 3.")
            .and_then(|()| shop.wait_for_scale("web", 4..=4));
        is_over.store(true, Ordering::Relaxed);
        staying.join().map_err(|_| anyhow!("a client panicked"))??;
        grown
    })?;
    shop.wait_for_scale("web", 0..=0)
}

impl<'a> Shop<'a> {
    fn open(lab: &'a Lab) -> Result<Self> {
        let hosts = lab.hosts().iter();
        let addresses = hosts.map(|host| format!("tcp://{}:8097", host.address()));
        let shop = Self {
            managers: Managers::start(lab, 3)?,
            addresses: addresses.collect(),
        };
        shop.docker("swarm init")?;
        Ok(shop)
    }

    fn bare_addresses(&self) -> Vec<String> {
        let all = self.addresses.iter();
        all.map(|it| it.replace("tcp://", "")).collect()
    }

    /// Creates the service `web` with these labels, and waits until all managers route to it.
    fn serve(&self, labels: &str) -> Result<()> {
        self.docker(&format!(
            "service create -d --no-resolve-image --name web --hostname web --stop-signal KILL --reserve-memory 8M -p 8097:80 \
             -l com.flotilla.scale.calm=10s {labels} nginx"
        ))?;
        self.addresses.iter().try_for_each(|it| answered(it))
    }

    fn grows_and_shrinks(&self) -> Result<()> {
        let come = || Clients::come(self.addresses.clone(), PACE);
        let usual = come();
        self.explains("shop_web", "at 5 requests a second each")?;
        let crowd = [come(), come(), come(), come()];
        let stepped = Instant::now();
        self.wait_for_scale("shop_web", 4..=5)?;
        println!(
            "five times the load: enough replicas ran after {:.1?}",
            stepped.elapsed()
        );
        for file in [FILE, &FILE.replace("replicas: 1", "")] {
            wait::until_true("a deploy between two decisions", SETTLE_TIMEOUT, || {
                self.deploy(file).map(|_| true)
            })?;
            let replicas =
                self.docker("service inspect -f {{.Spec.Mode.Replicated.Replicas}} shop_web")?;
            ensure!(replicas != "1", "the deploy has reset the number");
        }
        for clients in crowd {
            clients.assert_all_succeeded("while it grew")?;
        }
        self.wait_for_scale("shop_web", 1..=1)?;
        let events = self.docker("events --since 30m --until=-1s -f type=service")?;
        ensure!(events.contains("replicas.new=1"), "{events}");
        usual.assert_all_succeeded("up and down")
    }

    /// Two replicas fit on each of the three nodes, so four survive a node loss. Any CPU use triggers a scale-up.
    fn keeps_the_reserve(&self) -> Result<()> {
        let cores = self.docker("info -f {{.NCPU}}")?.parse::<f64>()? / 3.0 * 0.4;
        self.docker(&format!(
            "service create -d --no-resolve-image --name greedy --stop-signal KILL --reserve-cpu {cores:.1} \
             -l com.flotilla.scale=1-6 -l com.flotilla.scale.cpu=0.00001% -l com.flotilla.scale.mode=advise \
             busybox sh -c 'while sleep 0.2; do :; done'"
        ))?;
        self.explains("greedy", "it would have 6")?;
        self.wait_for_scale("greedy", 1..=1)?;
        self.docker(
            "service update -d --no-resolve-image --label-rm com.flotilla.scale.mode greedy",
        )?;
        self.wait_for_scale("greedy", 4..=4)?;
        self.explains(
            "greedy",
            "4 of 6 wanted: one more would leave no failover capacity for",
        )?;
        self.shows(
            "/metrics?usage=0",
            r#"service_scale_replicas{service="greedy",kind="wanted"} 6"#,
        )?;
        self.shows(
            "/flotilla/dashboard/service?name=greedy",
            "Capacity: 4 of 6 wanted",
        )?;
        self.docker("service rm greedy").map(drop)
    }

    /// Wakes the service with one client of a follower, and compares that with an equivalent plain container.
    fn wakes(&self) -> Result<()> {
        self.explains("shop_web", "It is at 0: no clients")?;
        wait::until_true("no container to be left", SETTLE_TIMEOUT, || {
            Ok(self.docker("ps -aq")?.is_empty())
        })?;
        let address = &self.addresses[(self.managers.leader()? + 1) % 3];
        let began = Instant::now();
        call(address, PACE.timeout)?;
        let woken = began.elapsed();
        let began = Instant::now();
        self.docker(&format!(
            "run -d --name plain --network shop_default -p 80 busybox {SERVER}"
        ))?;
        let started = began.elapsed();
        println!(
            "first byte after {woken:.2?}, docker run took {started:.2?}: {:.2} times",
            woken.div_duration_f64(started)
        );
        self.docker("rm -f plain").map(drop)
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.managers.run(0, line)?.ok()
    }

    fn deploy(&self, text: &str) -> Result<String> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), text.replace("SERVER", SERVER))?;
        self.docker(&format!(
            "stack deploy --detach=true --resolve-image never -c {} shop",
            file.path().display()
        ))
    }

    fn wait_for_scale(&self, service: &str, replicas: RangeInclusive<u32>) -> Result<()> {
        wait::until_true(
            &format!("{replicas:?} replicas of {service}"),
            2 * SETTLE_TIMEOUT,
            || {
                let output = self.docker(&format!(
                    "service ls -f name={service} --format {{{{.Replicas}}}}"
                ))?;
                ensure!(
                    replicas
                        .clone()
                        .any(|count| output == format!("{count}/{count}")),
                    "it has {output}"
                );
                Ok(true)
            },
        )
    }

    fn explains(&self, service: &str, words: &str) -> Result<()> {
        wait::until_true(
            &format!("the explanation {words:?}"),
            2 * SETTLE_TIMEOUT,
            || {
                let output = self
                    .managers
                    .flotilla(1, &format!("explain {service}"))?
                    .ok()?;
                ensure!(output.contains(words), "it said {output:?}");
                println!("{output}");
                Ok(true)
            },
        )
    }

    fn shows(&self, path: &str, words: &str) -> Result<()> {
        wait::until_true(&format!("{path} to show {words}"), SETTLE_TIMEOUT, || {
            let text = http::get(
                &self.managers.unix(self.managers.leader()?),
                path,
                SETTLE_TIMEOUT,
            )?
            .text();
            ensure!(text.contains(words), "it shows {text}");
            Ok(true)
        })
    }
}

fn answered(address: &str) -> Result<()> {
    wait::until_true("an answer", SETTLE_TIMEOUT, || {
        call(address, PACE.timeout).map(|_| true)
    })
}
