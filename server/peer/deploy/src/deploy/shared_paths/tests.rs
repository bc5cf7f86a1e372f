//! Tests of linking shared paths in real directories.

use super::*;

struct Deployment(tempfile::TempDir);

impl Deployment {
    fn with(files: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("releases/v1")).unwrap();
        for file in files {
            fs::create_dir_all(dir.path().join(file).parent().unwrap()).unwrap();
            fs::write(dir.path().join(file), file).unwrap();
        }
        Self(dir)
    }

    fn link(&self, path: &str, is_live: bool) -> io::Result<()> {
        let release = &self.0.path().join("releases/v1");
        let attributes = Attributes::default();
        let linker = Linker { release, store: "shared".into(), attributes, is_live };
        linker.link(&path.parse().unwrap()).map(drop)
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.0.path().join(path)).ok()
    }
}

#[test]
fn missing_path_becomes_a_directory_unless_it_looks_like_a_file() {
    let deployment = Deployment::with(&[]);
    for (path, written) in [("var/uploads", "var/uploads/a"), ("./conf.d/", "conf.d/a"), ("app.db", "app.db")] {
        deployment.link(path, false).unwrap();
        deployment.link(path, true).unwrap();
        fs::write(deployment.0.path().join("releases/v1").join(written), "data").unwrap();
        assert_eq!(deployment.read(&format!("shared/{written}")).as_deref(), Some("data"));
    }
}

#[test]
fn published_files_only_seed_the_shared_directory() {
    let deployment = Deployment::with(&["releases/v1/new/a", "releases/v1/old/a", "shared/old/a"]);
    for (path, expected) in [("new", "releases/v1/new/a"), ("old", "shared/old/a")] {
        deployment.link(path, false).unwrap();
        assert_eq!(deployment.read(&format!("releases/v1/{path}/a")).as_deref(), Some(expected));
        assert_eq!(deployment.read(&format!("shared/{path}/a")).as_deref(), Some(expected));
    }
}

#[test]
fn data_in_a_live_release_is_never_discarded() {
    let deployment = Deployment::with(&["releases/v1/data/a", "shared/data/b"]);
    assert_eq!(deployment.link("data", true).unwrap_err().kind(), ErrorKind::AlreadyExists);
    fs::remove_file(deployment.0.path().join("shared/data/b")).unwrap();
    deployment.link("data", true).unwrap();
    assert_eq!(deployment.read("shared/data/a").as_deref(), Some("releases/v1/data/a"));
}

#[test]
fn open_database_stays_where_it_is() {
    let deployment = Deployment::with(&["releases/v1/app.db", "releases/v1/app.db-wal"]);
    assert!(deployment.link("app.db", true).unwrap_err().to_string().ends_with("stop the service first"));
    assert_eq!(deployment.read("shared/app.db"), None);
}

#[test]
fn neither_the_configuration_nor_a_published_symlink_leaves_the_release() {
    assert!(["", ".", "/a", "../a", "a/../b", "*.log"].iter().all(|path| path.parse::<SharedPath>().is_err()));
    let deployment = Deployment::with(&["outside/data/a"]);
    symlink("../../outside", deployment.0.path().join("releases/v1/var")).unwrap();
    assert!(deployment.link("var/data", false).is_err());
    assert!(deployment.read("outside/data/a").is_some());
}

#[test]
fn live_link_to_another_disk_outlasts_its_release() {
    let deployment = Deployment::with(&["disk/photo", "shared/used/a"]);
    for (path, target) in [("uploads", "../../disk"), ("used", "../../disk"), ("alias", "uploads")] {
        symlink(target, deployment.0.path().join("releases/v1").join(path)).unwrap();
    }
    for is_live in [true, true, false] {
        ["uploads", "alias"].into_iter().try_for_each(|path| deployment.link(path, is_live)).unwrap();
        for path in ["releases/v1/alias/photo", "shared/uploads/photo", "shared/alias/photo"] {
            assert!(deployment.read(path).is_some(), "{path}");
        }
    }
    assert_eq!(deployment.link("used", true).unwrap_err().kind(), ErrorKind::AlreadyExists);
}

#[test]
fn published_link_only_seeds_a_missing_path_with_existing_data_elsewhere() {
    let deployment = Deployment::with(&["disk/photo", "releases/v1/data/a"]);
    fs::create_dir_all(deployment.0.path().join("shared/empty")).unwrap();
    for (path, target) in [("new", "../../disk"), ("empty", "../../disk"), ("dangling", "/absent"), ("inner", "data")] {
        symlink(target, deployment.0.path().join("releases/v1").join(path)).unwrap();
        deployment.link(path, false).unwrap();
        deployment.link(path, true).unwrap();
        fs::write(deployment.0.path().join("releases/v1").join(path).join("upload"), path).unwrap();
        assert_eq!(deployment.read(&format!("shared/{path}/upload")).as_deref(), Some(path));
    }
    assert_eq!(deployment.read("disk/upload").as_deref(), Some("new"));
}

#[test]
fn widening_keeps_the_place_of_a_file_that_does_not_exist_yet() {
    let deployment = Deployment::with(&["releases/v1/var/a"]);
    deployment.link("var/app.db", true).unwrap();
    deployment.link("var", true).unwrap();
    fs::write(deployment.0.path().join("releases/v1/var/app.db"), "data").unwrap();
    assert_eq!(deployment.read("shared/var/app.db").as_deref(), Some("data"));
}

#[test]
fn widening_keeps_both_copies_of_a_file_and_resumes_after_a_crash() {
    let deployment = Deployment::with(&["shared/var/log/a", "releases/v1/var/log/a", "releases/v1/var/up/b"]);
    deployment.link("var/up", true).unwrap();
    deployment.link("var", true).unwrap();
    let former = deployment.0.path().join("releases/v1/var.grapevine-new");
    fs::create_dir(&former).unwrap();
    fs::write(former.join("late"), "late").unwrap();
    for path in ["var", "var/up"] {
        deployment.link(path, true).unwrap();
    }
    let found = ["log/a", "log/a.replaced", "up/b", "late"].map(|path| deployment.read(&format!("shared/var/{path}")));
    assert_eq!(
        found.map(Option::unwrap),
        ["releases/v1/var/log/a", "shared/var/log/a", "releases/v1/var/up/b", "late"]
    );
    assert!(deployment.0.path().join("releases/v1/var").is_symlink() && !former.exists());
}
