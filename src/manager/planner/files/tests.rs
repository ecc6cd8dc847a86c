use std::collections::BTreeMap;

use api_compat::json::view::View;
use flotilla_model::files::SourceKind::{
    self, Directory, EmptyDirectory, EmptyFile, File, Inaccessible, Unusable,
};
use flotilla_model::files::{
    Bind, Content, Description, Edits, Entry, Hasher, Layout, Manifest, Origin, Project, Report,
    Source, Storage, Totals, Version,
};
use flotilla_model::{ClusterId, MissingBind, NodeId, Placement, Resources, VolumeSpec};
use flotilla_state::Command;
use flotilla_state::uploads::UploadStep;
use jiff::Timestamp;
use serde_json::json;

use super::copies::{check_current, check_service_bind};
use super::placement::{data_pin, is_unrelated, project_paths};
use super::seeding::Update;
use super::sources::{Facts, Survey};
use super::stored::{Data, Item, check_volume_removal, data_in_checkouts, may_need};
use super::writes::may_be_written;
use crate::view::testing::{self, World};

/// A create in the project directory `/home/p`.
#[derive(Default)]
struct Case {
    client: Description,
    survey: Survey,
    data: Vec<Data>,
    setting: Option<MissingBind>,
    is_single_node: bool,
    is_plain: bool,
    detached: Option<&'static str>,
}

fn project() -> Project {
    Project {
        name: "p".to_owned(),
        service: "web".to_owned(),
        directory: "/home/p".to_owned(),
        files: Vec::new(),
    }
}

fn missing(existing: &str) -> SourceKind {
    SourceKind::Missing(existing.to_owned())
}

fn node() -> BTreeMap<NodeId, String> {
    BTreeMap::from([(NodeId::from_bytes([1; 16]), "n1".to_owned())])
}

impl Case {
    fn client(mut self, path: &str, kind: SourceKind) -> Self {
        self.client.sources.insert(
            path.to_owned(),
            Source {
                kind,
                is_linked: false,
            },
        );
        self
    }

    fn on_node(mut self, path: &str) -> Self {
        self.survey.holders.insert(path.to_owned(), node());
        self
    }

    fn stored(mut self, path: &str) -> Self {
        let origin = Origin::new(path, Some(&project()));
        self.data.push(Data {
            loss: None,
            storage: Storage::Data,
            volume: origin.data_volume(),
            origin,
            nodes: node(),
        });
        self
    }

    fn with_facts<T>(&self, bind: &str, decide: impl FnOnce(&Facts<'_>) -> T) -> T {
        let body = json!({"HostConfig": {"Binds": [bind]}}).to_string();
        let project = project();
        decide(&Facts {
            binds: &Bind::all(View::parse(body.as_bytes()).unwrap()),
            project: (!self.is_plain).then_some(&project),
            client: &self.client,
            data: &self.data,
            detached: self.detached.iter().map(ToString::to_string).collect(),
            setting: self.setting.unwrap_or(MissingBind::Auto),
            cluster: ClusterId::from_bytes([1; _]),
            is_single_node: self.is_single_node,
            team: None,
        })
    }

    #[track_caller]
    fn check(&self, bind: &str, expected: &str) {
        let plan = self.with_facts(bind, |facts| facts.plan(&self.survey));
        match (plan, expected.strip_prefix("error: ")) {
            (Err(error), Some(text)) => assert!(error.message.contains(text), "{bind}: {error:?}"),
            (Ok(plan), None) => {
                let mounts = plan
                    .mounts
                    .iter()
                    .map(|it| format!("{:?} {}", it.storage, it.origin.path));
                let flags = [
                    (plan.created.len(), "created"),
                    (plan.pins.len(), "pinned"),
                    (plan.compared.len(), "compared"),
                    (plan.warnings.len(), "warned"),
                ];
                let flags = flags.iter().filter(|it| it.0 > 0).map(|it| it.1.to_owned());
                assert_eq!(
                    mounts.chain(flags).collect::<Vec<_>>().join(", "),
                    expected,
                    "{bind}"
                );
            }
            (outcome, _) => panic!("{bind}: {outcome:?}"),
        }
    }
}

#[test]
fn stored_data_is_tested_for_writes_once_in_a_create() {
    const PATH: &str = "/home/p/a";
    let id = Hasher::of("");
    let totals = Totals::default();
    let uploaded = Report {
        uploads: [(
            PATH.to_owned(),
            Version {
                id,
                totals,
                stamp: None,
            },
        )]
        .into(),
        ..Report::default()
    };
    let compared = Report {
        edits: Some([(PATH.to_owned(), Edits::default())].into()),
        ..Report::default()
    };
    let on_client = || Case::default().client(PATH, Directory);
    for (case, report, is_tested, is_written) in [
        (on_client().stored(PATH), &Report::default(), true, false),
        (on_client().stored(PATH), &uploaded, false, false),
        (on_client().stored(PATH), &compared, false, true),
        // The volume was removed between two rounds.
        (on_client(), &compared, false, false),
        (
            Case::default().stored(PATH),
            &Report::default(),
            false,
            false,
        ),
    ] {
        let found = case.with_facts("/home/p/a:/x", |facts| {
            let mount = &facts.plan(&case.survey).unwrap().mounts[0];
            let is_tested = !facts.to_test_for_writes(report).is_empty();
            (is_tested, facts.was_found_written(mount, report))
        });
        assert_eq!(found, (is_tested, is_written), "{report:?}");
    }
}

#[test]
fn the_clients_path_decides_the_storage() {
    for (bind, kind, expected) in [
        ("/home/p/a:/x:ro", Directory, "Config ./a"),
        ("/home/p/a:/x:z,ro", File, "Config ./a"),
        ("/home/p/a:/x", File, "File ./a"),
        ("/home/p/a:/x", EmptyFile, "Data ./a"),
        ("/home/p/a:/x", Directory, "Data ./a"),
        ("/home/p/a:/x:ro", missing("/home/p"), "Data ./a"),
        ("/home/p/a/b:/x", missing("/home/p"), "Data ./a/b"),
        ("/home/p/a:/run/secrets/a:ro", File, "Secret ./a"),
        ("/keys/a:/run/secrets/a:ro", File, "Secret ../../keys/a"),
        (
            "/home/p/a:/x",
            Unusable("a socket".to_owned()),
            "error: a socket",
        ),
        ("/mnt/media:/x", Directory, "error: outside the project"),
        ("/mnt/media:/x", EmptyDirectory, "created"),
        ("/root/a:/x", Inaccessible, "created"),
        ("/media/a:/x", missing("/media"), "created"),
        ("/home/q/a:/x", Inaccessible, "error: Permission denied"),
        ("/dev/dri:/x", missing("/srv"), "error: no reachable node"),
    ] {
        Case::default()
            .client(bind.split(':').next().unwrap(), kind)
            .check(bind, expected);
    }
}

#[test]
fn stored_data_comes_before_a_nodes_path_and_that_before_the_clients() {
    let case = Case::default()
        .client("/home/p/a", Directory)
        .on_node("/home/p/a");
    case.check("/home/p/a/:/x", "pinned, compared");
    case.stored("/home/p/a")
        .check("/home/p/a:/x:ro", "Data ./a, pinned");
    let case = Case::default()
        .client("/home/p/a", missing("/home/p"))
        .on_node("/home/p");
    case.check("/home/p/a:/x", "created, pinned");
}

#[test]
fn a_missing_path_is_not_created_below_a_directory_of_the_client() {
    let case = Case {
        is_plain: true,
        ..Case::default()
    }
    .client("/srv/a/b", missing("/srv"));
    case.check("/srv/a/b:/x", "Data /srv/a/b");
    case.on_node("/srv").check("/srv/a/b:/x", "created");
}

#[test]
fn no_empty_directory_replaces_files_that_may_exist() {
    let mut case = Case::default()
        .client("/home/p/new", missing("/home/p"))
        .client("/home/p/conf", File);
    case.check("/home/p/unknown:/x", "error: flotilla connect");
    case.check("/home/shared:/x", "error: flotilla connect");
    case.check("/srv/a:/x", "created");
    case.survey.unreachable.insert("n2".to_owned());
    case.check("/srv/a:/x", "error: unreachable node (n2)");
    case.check("/home/p/new:/x", "error: unreachable node (n2)");
    case.check("/home/p/conf:/x:ro", "Config ./conf, warned");
    case.client("/home/p/db", Directory)
        .check("/home/p/db:/x", "error: unreachable node (n2)");
}

#[test]
fn a_new_project_does_not_wait_for_an_unrelated_node() {
    let mut case = Case::default()
        .client("/home/p/new", missing("/home/p"))
        .client("/home/p/db", Directory);
    case.survey.unreachable.insert("n2".to_owned());
    case.survey.are_unrelated = true;
    case.check("/home/p/new:/x", "Data ./new, warned");
    case.check("/home/p/db:/x", "Data ./db, warned");
    case.check("/srv/a:/x", "error: unreachable node (n2)");

    let mut world = World::swarm(&[Resources::ZERO; 2]);
    world.reserves(1, "p-web-1", &[], &[]);
    for (number, expected) in [(1, false), (2, true)] {
        let found = world.view(|view| is_unrelated(view, &project(), testing::node(number)));
        assert_eq!(found, expected, "{number}");
    }
}

#[test]
fn explicit_settings_and_single_nodes_leave_it_to_the_engine() {
    for (setting, expected) in [(MissingBind::Create, "created"), (MissingBind::Refuse, "")] {
        let case = Case {
            setting: Some(setting),
            ..Case::default()
        };
        case.client("/home/p/a", File)
            .check("/home/p/a:/x", expected);
    }
    Case {
        is_single_node: true,
        ..Case::default()
    }
    .check("/home/p/a:/x", "created, warned");
}

#[test]
fn overlapping_paths_share_data_in_any_order() {
    let mut case = Case::default()
        .client("/home/p/a", Directory)
        .client("/home/p/a/b", Directory)
        .client("/home/p/a/f", File);
    case.client.layout.writable.insert("/home/p/a".to_owned());
    case.check("/home/p/a:/x:ro", "Data ./a");
    case.check("/home/p/a/b:/x:ro", "Data ./a");
    case.check("/home/p/a/f:/x", "Data ./a");
    case.check("/home/p/a/f:/x:ro", "Data ./a");
    case.client.layout.writable.insert("/home/p/a/b".to_owned());
    case.check("/home/p/a/b:/x:ro", "Data ./a/b");
    case.check("/home/p/a:/x", "Data ./a, Data ./a/b");
    case.stored("/home/p/a/b")
        .check("/home/p/a:/x", "Data ./a, Data ./a/b, pinned");
}

#[test]
fn stored_data_serves_an_inner_path_only_if_it_may_hold_its_data() {
    let new = || {
        Case::default()
            .stored("/home/p")
            .client("/home/p/a", Directory)
    };
    new().check("/home/p/a:/x", "Data ., pinned");
    new().check("/home/p/a:/x:ro", "Data ., pinned");
    Case {
        detached: Some("/home/p/a"),
        ..new()
    }
    .check("/home/p/a:/x", "Data ./a");
    let mut linked = new();
    linked
        .client
        .sources
        .get_mut("/home/p/a")
        .unwrap()
        .is_linked = true;
    linked.check("/home/p/a:/x", "Data ./a");
    let mut foreign = new();
    foreign.data[0].origin.project.clear();
    foreign.check("/home/p/a:/x", "Data ./a");
    foreign.check("/home/p:/x", "Data ., pinned");
}

#[test]
fn a_bind_inside_or_above_data_gets_it() {
    let new = || {
        Case::default()
            .client("/home/p", Directory)
            .client("/home/p/a", Directory)
            .client("/home/p/a/f", File)
            .client("/home/p/g", File)
    };
    let stored = new().stored("/home/p/a");
    stored.check("/home/p/a/f:/x:ro", "Data ./a, pinned");
    stored.check("/home/p:/x:ro", "Config ., Data ./a, pinned");
    stored.check("/home/p/g:/x:ro", "Config ./g");
    let plain = Case {
        is_plain: true,
        ..stored
    };
    plain.check("/home/p:/x:ro", "Config /home/p, Data ./a, pinned");
    new()
        .stored("/home/p/a")
        .on_node("/home/p")
        .check("/home/p:/x:ro", "Data ./a, pinned, compared");

    let mut first = new();
    first.client.layout.writable = ["/home/p/a", "/home/p/a/f", "/home/p/g"]
        .map(str::to_owned)
        .into();
    first.check("/home/p:/x:ro", "Config ., Data ./a, File ./g");
    first.survey.unreachable.insert("n2".to_owned());
    first.check("/home/p:/x:ro", "error: unreachable node (n2)");
}

#[test]
fn later_data_makes_a_copy_stale() {
    for (source, is_stale) in [
        ("/home/p", true),
        ("/home/p/a", true),
        ("/home/p/a/f", true),
        ("/home/p/b", false),
    ] {
        let bind = format!("{source}:/x:ro");
        let before = Case::default().client(source, Directory);
        let after = Case::default()
            .client(source, Directory)
            .stored("/home/p/a");
        let is_current = |case: &Case| {
            let plan = case.with_facts(&bind, |facts| facts.plan(&case.survey).unwrap());
            check_current("web", &plan.mounts, Some(&project()), &after.data).is_ok()
        };
        assert_eq!(is_current(&before), !is_stale, "{source}");
        assert!(is_current(&after), "{source}");
        let of_service = after.with_facts(&bind, |facts| {
            check_service_bind(&facts.binds[0].source, facts.data)
        });
        assert_eq!(of_service.is_err(), is_stale, "{source}");
    }
}

#[test]
fn another_checkout_finds_a_projects_data() {
    let mut world = World::swarm(&[Resources::ZERO; 2]);
    let origin = Origin::new("/home/p/data", Some(&project()));
    world.apply(Command::AddVolume {
        spec: VolumeSpec {
            labels: Some(origin.labels()),
            ..VolumeSpec::plain(&origin.data_volume())
        },
        on: Some(testing::node(1)),
        is_created: true,
    });
    for (name, expected) in [("p", "/ci/p/data /home/p/data"), ("q", "/home/p/data")] {
        let on_client = [(name.to_owned(), "/ci/p".to_owned())].into();
        let data = world.view(|view| data_in_checkouts(view, None, None, &on_client));
        let sources = Vec::from_iter(data.into_iter().map(|it| it.origin.source));
        assert_eq!(sources.join(" "), expected);
    }
}

#[test]
fn only_a_project_that_may_bind_files_follows_them() {
    let data = Case::default().stored("/home/p/a").data;
    let outcome = |layout: &Layout| {
        (
            project_paths(&project(), layout).len(),
            data_pin(&project(), layout, &data).map(|it| it.1),
        )
    };
    let mut layout = Layout::default();
    assert_eq!(outcome(&layout), (1, Some(false)));
    layout.is_complete = true;
    assert_eq!(outcome(&layout), (0, None));
    layout.bound.insert("/home/p/a".to_owned());
    assert_eq!(outcome(&layout), (2, Some(true)));
}

#[test]
fn a_directory_is_not_cleared_under_a_running_container() {
    let tree = |files: &[&str]| {
        let entry = |path: &str, content| Entry {
            path: path.to_owned(),
            mode: 0,
            owner: (0, 0),
            modified: 0,
            content,
        };
        let files = files
            .iter()
            .map(|path| entry(path, Content::File(0, Hasher::of(""))));
        Manifest::try_from(
            files
                .chain([entry("", Content::Directory)])
                .collect::<Vec<_>>(),
        )
        .unwrap()
    };
    let id = Hasher::of("new");
    let update = |is_running| Update::of_unwritten(tree(&["a"]), &tree(&["b"]), id, is_running);
    assert_eq!(update(false), Update::initial(&tree(&["b"]), Some(id)));
    let seed = update(false).seed;
    assert_eq!(
        update(true),
        Update {
            kept: Some(tree(&["a"])),
            removals: Vec::from_iter(tree(&["a"]).get("a").cloned()),
            is_repeatable: false,
            seed
        }
    );
}

#[test]
fn an_unreadable_create_spec_protects_only_what_its_container_could_mount() {
    let mut world = World::swarm(&[Resources::ZERO; 2]);
    let request = world.reserves(1, "web", &[], &[]).request;
    let id = Hasher::of("files");
    let source = String::new();
    let totals = Default::default();
    let step = UploadStep::Begin { source, totals };
    world.apply(Command::StepUpload { upload: id, step });
    let placement = world.cluster.placement(request).unwrap();
    let older = Placement {
        at: Timestamp::MIN,
        ..Placement::clone(placement)
    };
    let copy = |number| Item::Copy(testing::node(number), String::new());
    let rows = [
        (&older, copy(1), true),
        (&older, copy(2), false),
        (&older, Item::Upload(id), false),
        (placement, Item::Upload(id), true),
    ];
    for (placement, item, expected) in rows {
        assert_eq!(
            world.view(|view| may_need(view, placement, &item)),
            expected,
            "{item:?}"
        );
    }
}

#[test]
fn docker_does_not_remove_the_data_of_a_bound_path() {
    let mut world = World::swarm(&[Resources::ZERO; 2]);
    let origin = Origin::new("/home/p/data", Some(&project()));
    let name = origin.data_volume();
    world.apply(Command::AddVolume {
        spec: VolumeSpec {
            labels: Some(origin.labels()),
            ..VolumeSpec::plain(&name)
        },
        on: Some(testing::node(1)),
        is_created: true,
    });
    // Another node can only have a superseded copy.
    for (volume, on, is_allowed) in [(&*name, 1, false), (&*name, 2, true), ("other", 1, true)] {
        let outcome = world.view(|view| check_volume_removal(view, volume, &[testing::node(on)]));
        assert_eq!(outcome.is_ok(), is_allowed, "{volume} on {on}");
    }
}

#[test]
fn a_writable_file_counts_as_written_until_its_run_is_checked() {
    let mut world = World::swarm(&[Resources::ZERO; 2]);
    let request = world.reserves(1, "web", &[], &[]).request;
    let case = Case::default().client("/home/p/a", File);
    for (bind, was_started, checked_run, expected) in [
        ("/home/p/a:/x", true, None, true),
        ("/home/p/a:/x", true, Some(1), true),
        ("/home/p/a:/x", true, Some(2), false),
        ("/home/p/a:/x", false, None, false),
        ("/home/p/a:/x:ro", true, None, false),
    ] {
        let plan = case.with_facts(bind, |facts| facts.plan(&case.survey).unwrap());
        let mut placement = Placement::clone(world.cluster.placement(request).unwrap());
        placement.run = 2;
        placement.if_lost.was_started = was_started;
        placement.if_lost.checked_run = checked_run;
        let found = world.view(|view| may_be_written(view, &placement, &plan.mounts[0]));
        assert_eq!(found, expected, "{bind} {was_started} {checked_run:?}");
    }
}
